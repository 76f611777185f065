"""Django settings that run its test suite against the server in $URL.

Outcomes are written to the JSON file $RESULTS by test name: null for a skipped test, an empty
string for a passed one, and otherwise the traceback.
"""

import json
import os
import unittest
import urllib.parse

from django.test.runner import DiscoverRunner

URL = urllib.parse.urlsplit(os.environ["URL"])


def database(name):
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": name,
        "USER": URL.username,
        "PASSWORD": URL.password,
        "HOST": URL.hostname,
        "PORT": URL.port,
    }


DATABASES = {"default": database("django"), "other": database("django_other")}
SECRET_KEY = "not a secret"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False


class Result(unittest.TextTestResult):
    outcomes = {}

    def record(self, test, outcome):
        # Keep the first failure of a test that has subtests.
        name = getattr(test, "test_case", test).id()
        if self.outcomes.get(name) in (None, ""):
            self.outcomes[name] = outcome

    def addSuccess(self, test):
        super().addSuccess(test)
        self.record(test, "")

    def addSkip(self, test, reason):
        super().addSkip(test, reason)
        self.record(test, None)

    def addExpectedFailure(self, test, error):
        super().addExpectedFailure(test, error)
        self.record(test, None)

    def addUnexpectedSuccess(self, test):
        super().addUnexpectedSuccess(test)
        self.record(test, "unexpected success")

    def addFailure(self, test, error):
        super().addFailure(test, error)
        self.record(test, self.failures[-1][1])

    def addError(self, test, error):
        super().addError(test, error)
        self.record(test, self.errors[-1][1])

    def addSubTest(self, test, subtest, error):
        super().addSubTest(test, subtest, error)
        if error is not None:
            self.record(test, self._exc_info_to_string(error, subtest))


class TestRunner(DiscoverRunner):
    def get_resultclass(self):
        return Result

    def run_suite(self, suite, **options):
        result = super().run_suite(suite, **options)
        with open(os.environ["RESULTS"], "w") as file:
            json.dump(Result.outcomes, file, indent=1)
        return result


TEST_RUNNER = "suite_settings.TestRunner"
