"""A page on another origin uploads and downloads through presigned URLs."""

import shutil
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from balancer import HOST, serving
from playwright.sync_api import Error, sync_playwright

FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]
KEY, TEXT = "photos/a ü+.json", '{"by": "ada"}'
FETCH = """async ([url, options]) => {
    const response = await fetch(url, options);
    const etag = response.headers.get("etag");
    return { status: response.status, etag, text: await response.text() };
}"""


@pytest.fixture(scope="module")
def origin(tmp_path_factory):
    """A real server, because Playwright answers preflights itself once it routes any request."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path_factory.mktemp("site"))
    with serving(ThreadingHTTPServer((HOST, 0), handler)) as address:
        yield f"http://{address}"


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        yield browser
        browser.close()


@pytest.fixture
def page(browser, origin):
    with browser.new_context() as context:
        page = context.new_page()
        # Only the console says why a request was blocked.
        page.on("console", lambda message: print(message.text))
        page.goto(origin)
        yield page


def presign(bucket, operation, **parameters):
    parameters |= {"Bucket": bucket.name, "Key": KEY}
    return bucket.s3.generate_presigned_url(operation, parameters)


def upload(page, bucket):
    url = presign(bucket, "put_object", ContentType="application/json")
    options = {"method": "PUT", "headers": {"Content-Type": "application/json"}, "body": TEXT}
    return page.evaluate(FETCH, [url, options])


def download(page, bucket):
    return page.evaluate(FETCH, [presign(bucket, "get_object"), {}])


def allow(bucket, origin):
    rule = {
        "AllowedOrigins": [origin],
        "AllowedMethods": ["GET", "PUT"],
        "AllowedHeaders": ["*"],
        "ExposeHeaders": ["ETag"],
    }
    bucket.s3.put_bucket_cors(Bucket=bucket.name, CORSConfiguration={"CORSRules": [rule]})
    return rule


def check_refused(page, bucket):
    bucket.put(KEY, b"old")
    for transfer in upload, download:
        with pytest.raises(Error, match="Failed to fetch"):
            transfer(page, bucket)
    assert httpx.get(presign(bucket, "get_object")).text == "old"


def test_upload_and_download(page, s3, bucket, origin):
    rule = allow(bucket, origin)
    assert s3.get_bucket_cors(Bucket=bucket.name)["CORSRules"] == [rule]
    uploaded = upload(page, bucket)
    etag = f'"{bucket.etag(KEY)}"'
    assert uploaded == {"status": 200, "etag": etag, "text": ""}
    assert download(page, bucket) == {"status": 200, "etag": etag, "text": TEXT}


def test_the_page_can_read_an_error(page, bucket, origin):
    allow(bucket, origin)
    missing = download(page, bucket)
    assert missing["status"] == 404 and "NoSuchKey" in missing["text"]


def test_refused_without_a_rule(page, bucket):
    check_refused(page, bucket)


def test_refused_with_a_rule_for_another_origin(page, bucket):
    allow(bucket, f"https://{HOST}")
    check_refused(page, bucket)


def test_refused_after_the_rule_is_deleted(page, s3, bucket, origin):
    allow(bucket, origin)
    s3.delete_bucket_cors(Bucket=bucket.name)
    check_refused(page, bucket)
