from django.db import models


class Note(models.Model):
    # Not unique, so that a write that is applied twice shows.
    text = models.TextField()
    serial = models.IntegerField(null=True)
