"""Applications whose requests must be prepared: `python -m forms NAME` serves the one that the function NAME builds."""

import hmac
import os
import sys
import uuid
from pathlib import Path

from shop import mail_handler, middleware, route, send_mail, serve, with_client


def carts(principal=lambda environ: environ["user"]):
    """Each login has its own CSRF token, a restart ends all sessions, and a checkout uses its cart up."""
    sessions = {}

    def log_in(environ):
        sessions[f"session={(session := uuid.uuid4().hex)}"] = environ["body"]
        return 200, session

    def checkout(environ):
        os.remove(Path("carts", environ["user"]))
        return mail_handler(environ)

    def application(environ, start_response):
        cookie, handler = environ.get("HTTP_COOKIE"), protected
        environ["user"] = sessions.get(cookie)
        if environ["PATH_INFO"] == "/login":
            handler = route(log_in)
        elif not environ["user"] or cookie != f"session={environ.get('HTTP_X_CSRF')}":
            handler = route(lambda _: (403, "wrong CSRF token"))
        return handler(environ, start_response)

    Path("carts").mkdir(exist_ok=True)
    protected = middleware(route(checkout), principal)
    return application


def leaking_carts():
    return carts(principal=lambda _: "customer")


def webhook():
    def receive(client, environ):
        assert environ["HTTP_SIGNATURE"] == hmac.new(b"secret", environ["body"].encode(), "sha256").hexdigest()
        return client.run("event", environ["body"], lambda _: send_mail(), request=None).value

    return with_client(receive)


if __name__ == "__main__":
    serve(globals()[sys.argv[1]]())
