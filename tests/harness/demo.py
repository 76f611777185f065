"""An interactive `basalt demo` on a pseudo-terminal, and a browser for its cluster page."""

import contextlib
import os
import pty
import re
import select
import shutil
import subprocess
import tempfile

from tests.harness import optional_dependencies
from tests.harness.paths import server_binary

PROMPT = "basalt=# "
TIMEOUT_SECONDS = 120


class Demo:
    """A running demo. `page` is the URL of its cluster page."""

    def __init__(self, *flags):
        self.command = [server_binary(), "demo", *flags]

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            # The shell keeps its history in the home directory.
            home = stack.enter_context(tempfile.TemporaryDirectory())
            self.terminal, other_end = pty.openpty()
            stack.callback(os.close, self.terminal)
            process = subprocess.Popen(
                self.command,
                stdin=other_end,
                stdout=other_end,
                stderr=other_end,
                env={**os.environ, "HOME": home, "TERM": "dumb"},
            )
            os.close(other_end)
            stack.callback(process.wait)
            stack.callback(process.terminate)
            self.page = re.search(r"Cluster page: +(\S+)", self._read_until_prompt())[1]
            self.cleanup = stack.pop_all()
        return self

    def __exit__(self, *exception):
        self.cleanup.close()

    def enter(self, line):
        """Types a line in the shell, and returns the output up to the next prompt."""
        os.write(self.terminal, f"{line}\n".encode())
        return self._read_until_prompt()

    def _read_until_prompt(self):
        output = b""
        while not output.endswith(PROMPT.encode()):
            if not select.select([self.terminal], [], [], TIMEOUT_SECONDS)[0]:
                raise TimeoutError(f"the demo printed no prompt after: {output}")
            output += os.read(self.terminal, 4096)
        return output.decode().removesuffix(PROMPT)


@contextlib.contextmanager
def browser_page(**options):
    """Yields a Playwright page in Chromium. `options` are those of `Browser.new_page`."""
    optional_dependencies.install("browser")
    from playwright.sync_api import sync_playwright

    offline = ["--disable-background-networking", "--disable-component-update"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=offline)
        yield browser.new_page(locale="en-US", **options)
        browser.close()
