"""The pages of the project."""

from django.contrib import admin
from django.http import HttpRequest, JsonResponse
from django.urls import path

from shop.tasks import add


def enqueue_sum(_request: HttpRequest, x: int, y: int) -> JsonResponse:
    """Enqueue a task and return its id."""
    return JsonResponse({"id": add.enqueue(x, y).id})


urlpatterns = [path("admin/", admin.site.urls), path("sum/<int:x>/<int:y>/", enqueue_sum)]
