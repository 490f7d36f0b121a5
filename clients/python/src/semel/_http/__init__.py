"""What the ASGI, WSGI and Django middleware share."""
