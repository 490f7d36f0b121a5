"""A signed webhook, in the same Django project as the form."""

import hmac
import json
import logging

import semel
from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.views.decorators.csrf import csrf_exempt
from orders import parcel_shipped

log = logging.getLogger(__name__)


@csrf_exempt
def carrier(request: HttpRequest) -> HttpResponse:
    signature = hmac.new(settings.WEBHOOK_SECRET.encode(), request.body, "sha256").hexdigest()
    if not hmac.compare_digest(signature.encode(), request.headers.get("X-Signature", "").encode()):
        return HttpResponse(status=403)
    event = json.loads(request.body)
    try:
        parcel_shipped(event["user"], event["parcel"], key=event["id"], principal="carrier")
    except semel.Declined, semel.Expired:
        pass  # The event has been handled, and another delivery would change nothing.
    except semel.SemelError as error:
        log.exception("an event is not handled")
        status, headers, body = semel.http_answer(error)
        return HttpResponse(body, status=status, headers=headers)
    return HttpResponse(status=204)
