from django.contrib.auth.views import LoginView
from django.urls import path
from expenses import views
from form import order, thanks
from webhook import carrier

urlpatterns = [
    path("login", LoginView.as_view(template_name="form.html", next_page="/order")),
    path("order", order),
    path("thanks/<slug:charge>", thanks, name="thanks"),
    path("hooks/carrier", carrier),
    path("expenses", views.submit),
    path("expenses/<uuid:key>", views.show_status, name="status"),
    path("decide/<uuid:expense>", views.decide),
]
