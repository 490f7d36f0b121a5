"""The API."""

import semel
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView
from semel.drf import idempotent

from .checkout import check_out


class Orders(APIView):
    @idempotent(steps=True, keep_request=True)
    def post(self, request: Request) -> Response:
        return Response(check_out(request.user.pk, request.data, semel.Steps.of(request)), status=201)


class Logout(APIView):
    def post(self, request: Request) -> Response:
        request.auth.delete()
        return Response(status=204)
