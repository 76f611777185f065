"""Runs Wagtail's migrations, publishes a page and finds it by full-text search."""

import os
import urllib.parse

import django
from django.conf import settings
from django.core.management import call_command

url = urllib.parse.urlsplit(os.environ["URL"])
database = {
    "ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "HOST": url.hostname,
    "PORT": url.port, "USER": url.username, "PASSWORD": url.password,
}  # fmt: skip
wagtail = ["contrib.forms", "contrib.redirects", "embeds", "users", "documents", "images", "search"]
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=[
        *(f"wagtail.{name}" for name in [*wagtail, "admin"]),
        *["wagtail", "modelcluster", "taggit"],
        *(f"django.contrib.{name}" for name in ["auth", "contenttypes", "postgres", "sessions"]),
    ],
    SECRET_KEY="only-for-this-test",
    STATIC_URL="/static/",
    USE_TZ=True,
)


def main():
    django.setup()
    call_command("migrate")
    from wagtail.models import Page

    page = Page.objects.get(slug="home").add_child(instance=Page(title="Running foxes", slug="fox"))
    page.save_revision().publish()
    call_command("update_index")
    assert [found.slug for found in Page.objects.live().search("foxes")] == ["fox"]


main()
