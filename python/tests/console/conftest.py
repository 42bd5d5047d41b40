"""Chromium, and a page that fails its test on any script error or breach of the policy."""

import os
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, Route, expect, sync_playwright

import dunlin

FILES = Path(__file__).parents[3] / "interfaces" / "http" / "console"
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]


# Playwright holds the thread's event loop, so it must end before any test of asyncio begins.
@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    program = os.environ.get("DUNLIN_CHROMIUM") or shutil.which("chromium")
    if not program:
        pytest.skip("the console's tests need `chromium` on PATH, or its path in DUNLIN_CHROMIUM")
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=FLAGS)
        yield browser
        browser.close()


def from_disk(route: Route) -> None:
    """Serves a file as it is in the checkout, so that a change needs no build."""
    name = urlsplit(route.request.url).path.removeprefix("/console").lstrip("/")
    if name:
        route.fulfill(path=FILES / name)
    else:
        route.fulfill(response=route.fetch(), body=(FILES / "index.html").read_text())


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    context = browser.new_context(viewport={"width": 1280, "height": 900})
    if os.environ.get("DUNLIN_CONSOLE") == "disk":
        context.route(lambda url: urlsplit(url).path.startswith("/console"), from_disk)
    page = context.new_page()
    faults: list[str] = []
    hosts: set[str] = set()

    def logged(message: ConsoleMessage) -> None:
        # Chromium also logs each answer such as 401 or 412.
        is_answer = message.text.startswith("Failed to load resource")
        if message.type == "error" and (not is_answer or "/console/" in message.location["url"]):
            faults.append(message.text)

    page.on("console", logged)
    page.on("pageerror", lambda error: faults.append(f"{error.message}\n{error.stack}"))
    page.on("request", lambda request: hosts.add(urlsplit(request.url).netloc))
    yield page
    context.close()
    assert faults == []
    assert len(hosts - {""}) == 1, hosts


@pytest.fixture
def load(dunlin_client: dunlin.Client) -> Iterator[None]:
    """Writes the key `busy` again and again."""
    is_over = threading.Event()

    def write() -> None:
        while not is_over.wait(0.01):
            dunlin_client.put("busy", "value")

    writer = threading.Thread(target=write)
    writer.start()
    yield
    is_over.set()
    writer.join()
