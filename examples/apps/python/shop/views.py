"""The API."""

from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.serializers import CharField, Serializer
from rest_framework.views import APIView

from .checkout import Cart, check_out


class CartSerializer(Serializer):
    """Checks only the request's form. A check of the stock here could refuse the retry of an order that exists."""

    product = CharField(max_length=50)
    card = CharField(max_length=100)
    note = CharField(max_length=500, allow_blank=True, required=False)


class Orders(APIView):
    def post(self, request: Request) -> Response:
        cart = CartSerializer(data=request.data)
        cart.is_valid(raise_exception=True)
        user, key = request.user.pk, request.headers.get("Idempotency-Key")
        return Response(check_out(user, Cart(**cart.validated_data), key=key, principal=user), status=201)


class Logout(APIView):
    def post(self, request: Request) -> Response:
        request.auth.delete()
        return Response(status=204)
