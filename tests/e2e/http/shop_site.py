"""A Django site with production settings: the admin with its login, behind a proxy that terminates TLS.

    python -m e2e.http.shop_site    creates the database in the current directory, with the user ada
"""

import os
import time

import django
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

CONTRIB = "django.contrib"
settings.configure(
    SECRET_KEY="only for a test",
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["shop.test"],
    SECURE_SSL_REDIRECT=True,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SESSION_COOKIE_SECURE=True,
    CSRF_COOKIE_SECURE=True,
    STATIC_URL="/static/",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}},
    INSTALLED_APPS=[f"{CONTRIB}.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "messages")],
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        f"{CONTRIB}.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        f"{CONTRIB}.auth.middleware.AuthenticationMiddleware",
        f"{CONTRIB}.messages.middleware.MessageMiddleware",
        "django.middleware.clickjacking.XFrameOptionsMiddleware",
    ],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    "django.template.context_processors.request",
                    f"{CONTRIB}.auth.context_processors.auth",
                    f"{CONTRIB}.messages.context_processors.messages",
                ]
            },
        }
    ],
)
django.setup()

from django.contrib import admin  # noqa: E402


def health(_: HttpRequest) -> HttpResponse:
    return HttpResponse(status=503 if os.path.exists("unhealthy") else 200)


def callback(request: HttpRequest) -> HttpResponse:
    """Spends a one-time code slowly, as the callback of a login does."""
    try:
        os.mkdir(f"code-{int(request.GET['code'])}")
    except FileExistsError:
        return HttpResponse(status=400)
    time.sleep(1)
    return HttpResponse()


urlpatterns = [path("admin/", admin.site.urls), path("healthz", health), path("callback", callback)]
application = get_wsgi_application()

if __name__ == "__main__":
    from django.contrib.auth.models import User

    call_command("migrate", verbosity=0)
    User.objects.create_superuser("ada", password="pear")
