from importlib import import_module

from django.core.wsgi import get_wsgi_application
from orders import client

application = get_wsgi_application()
import_module("expenses.functions")  # The worker needs them before any request, and they need the models.
client.start_worker()  # With gunicorn --preload or uWSGI, it starts in each fork and not in the master.
