"""A Django project in one file, used like manage.py. Under dqlite-run its database is in a cluster: see docs/coding/applications.md."""

from django.conf import settings  # type: ignore[import-not-found, import-untyped, unused-ignore]
from django.core.management import execute_from_command_line  # type: ignore[import-not-found, import-untyped, unused-ignore]

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "shop.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }
}

settings.configure(DATABASES=DATABASES, INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"])
execute_from_command_line()
