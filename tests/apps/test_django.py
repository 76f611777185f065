"""Django's test runner, which creates a database and copies it for each parallel process."""

import pytest

from tests.apps.launch import write_files
from tests.harness.optional_dependencies import install_application
from tests.harness.process import run

APP = {
    "shop/models.py": """
from django.contrib.auth.models import User
from django.db import models

class Order(models.Model):
    buyer = models.ForeignKey(User, models.CASCADE)
    code = models.SlugField(unique=True)
""",
    "shop/tests.py": """
from django.contrib.auth.models import Permission, User
from django.db import IntegrityError, connection
from django.test import TestCase, TransactionTestCase
from shop.models import Order

class InTransaction(TestCase):
    def test_rows_of_migrations(self):
        self.assertTrue(Permission.objects.filter(codename="add_order").exists())

    def test_admin_site(self):
        self.client.force_login(User.objects.create_superuser("ann"))
        self.assertContains(self.client.get("/admin/auth/user/"), "ann")

class Committed(TransactionTestCase):
    def test_unique_code(self):
        buyer = User.objects.create(username="ann")
        Order.objects.create(buyer=buyer, code="a")
        self.assertRaises(IntegrityError, Order.objects.create, buyer=buyer, code="a")

    def test_own_database(self):
        with connection.cursor() as cursor:
            cursor.execute("SELECT current_database()")
            self.assertEqual(cursor.fetchone(), (connection.settings_dict["NAME"],))
""",
}


@pytest.mark.optional
def test_django_runner(database, tmp_path):
    python = install_application("django") / "python"
    run(python, "-m", "django", "startproject", "site_", tmp_path)

    def manage(*arguments):
        return run(python, "manage.py", *arguments, cwd=tmp_path)

    manage("startapp", "shop")
    write_files(tmp_path, APP)
    connection = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": database.name,
        "USER": database.user,
        "PASSWORD": database.password,
        "HOST": database.host,
        "PORT": database.port,
    }
    with (tmp_path / "site_/settings.py").open("a") as settings:
        settings.write(f"INSTALLED_APPS += ['shop']\nDATABASES = {{'default': {connection}}}\n")
    manage("makemigrations", "shop")
    copies = f"SELECT count(*) FROM pg_database WHERE datname LIKE 'test_{database.name}%'"
    assert "Found 4 test(s)" in manage("test", "--parallel=2", "--keepdb")
    assert database.value(copies) == 3
    manage("test", "--parallel=2", "--noinput")
    assert database.value(copies) == 0
