"""The scripted service inside Semel's middleware."""

from gunicorn_app import app as scripted
from semel.wsgi import IdempotencyMiddleware

app = IdempotencyMiddleware(scripted, credential_headers=["Authorization"], release=[401])
