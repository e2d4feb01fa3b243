"""The settings of the project. Its node and its database come from the environment."""

import os

from django import VERSION

SECRET_KEY = "for tests"  # noqa: S105
DEBUG = False
USE_TZ = True
INSTALLED_APPS = ["cqueue.django", "shop", *(["django_tasks"] if VERSION < (6, 0) else [])]
INSTALLED_APPS += [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions")]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
STATIC_URL = "static/"
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ["DATABASE"],
        "CONN_MAX_AGE": None,
        "OPTIONS": {"timeout": 60} | ({"transaction_mode": "IMMEDIATE"} if VERSION >= (5, 1) else {}),
        # A file, because the threads of the worker have connections of their own.
        "TEST": {"NAME": os.environ["DATABASE"] + ".test"},
    },
}
if "PGHOST" in os.environ:  # which PostgreSQL's library reads, with the user
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["DATABASE"]}}
TASKS = {
    "default": {
        "BACKEND": "cqueue.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"nodes": os.environ["CQUEUE_NODES"], "use_in_tests": True},
    },
    "after_commit": {
        "BACKEND": "cqueue.django.Backend",
        "OPTIONS": {
            "nodes": os.environ["CQUEUE_NODES"],
            "use_in_tests": True,
            "enqueue_on_commit": True,
            "tags": {"from": "shop"},
        },
    },
    "outbox": {
        "BACKEND": "cqueue.django.Backend",
        "OPTIONS": {"nodes": os.environ["CQUEUE_NODES"], "use_in_tests": True, "outbox": True},
    },
    "any_queue": {
        "BACKEND": "cqueue.django.Backend",
        "QUEUES": [],
        "OPTIONS": {"nodes": os.environ["CQUEUE_NODES"], "use_in_tests": True, "queue_prefix": "shop-"},
    },
    "as_usual": {"BACKEND": "cqueue.django.Backend", "OPTIONS": {"nodes": "http://127.0.0.1:1", "timeout_s": 0.1}},
    "immediate": {
        "BACKEND": f"{'django_tasks' if VERSION < (6, 0) else 'django.tasks'}.backends.immediate.ImmediateBackend"
    },
}
