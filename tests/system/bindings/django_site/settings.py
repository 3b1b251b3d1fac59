import json
import os

import dqlite_embed

node = dqlite_embed.Node(os.environ["SITE_DATA"], **json.loads(os.environ["SITE_OPTIONS"]))
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": node.database("app"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }
}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "notes"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROOT_URLCONF = "notes.urls"
ALLOWED_HOSTS = ["*"]
SECRET_KEY = "for tests"
LOGGING = {"version": 1, "disable_existing_loggers": False, "handlers": {"stderr": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["stderr"]}}
