from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from notes.models import Note


def listed(request):
    return JsonResponse(list(Note.objects.order_by("id").values("text", "serial")), safe=False)


def plain(request, text):
    return JsonResponse({"id": Note.objects.create(text=text).id})


@transaction.atomic
def counted(request, text):
    return JsonResponse({"id": Note.objects.create(text=text, serial=Note.objects.count()).id})


urlpatterns = [path("", listed), path("plain/<text>", plain), path("counted/<text>", counted)]
