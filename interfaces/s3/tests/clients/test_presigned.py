"""Presigned URLs of clients that sign them with SigV2 by default."""

import sys
from pathlib import Path
from urllib.parse import urlsplit

import boto3
import httpx
import pytest
from django.conf import settings
from django.core.files.base import ContentFile
from storages.backends.s3 import S3Storage

each_key = pytest.mark.parametrize("key", ["plain.txt", "a ü+%20/b.txt"], ids=["plain", "escaped"])


@pytest.fixture
def default_s3(store):
    return boto3.Session(*store.keys).client("s3", endpoint_url=store.endpoints[0])


def fetch(url, method="GET", **options):
    assert "AWSAccessKeyId=" in url, "the client no longer defaults to SigV2"
    response = httpx.request(method, url, **options)
    assert response.status_code == 200, response.text
    return response


@each_key
def test_boto3_get(s3, default_s3, bucket, key):
    s3.put_object(Bucket=bucket, Key=key, Body=b"text")
    url = default_s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": key})
    assert fetch(url).text == "text"


@each_key
def test_boto3_put(s3, default_s3, bucket, key):
    url = default_s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": key})
    fetch(url, "PUT", content="text")
    assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"text"


def test_boto3_put_with_a_content_type(s3, default_s3, bucket):
    at = {"Bucket": bucket, "Key": "k"}
    url = default_s3.generate_presigned_url("put_object", at | {"ContentType": "image/png"})
    fetch(url, "PUT", content="text", headers={"Content-Type": "image/png"})
    assert s3.head_object(**at)["ContentType"] == "image/png"


def test_boto3_get_with_a_file_name(s3, default_s3, bucket):
    at, disposition = {"Bucket": bucket, "Key": "k"}, 'attachment; filename="a b.txt"'
    s3.put_object(**at, Body=b"text")
    at["ResponseContentDisposition"] = disposition
    response = fetch(default_s3.generate_presigned_url("get_object", at))
    assert (response.text, response.headers["Content-Disposition"]) == ("text", disposition)


def test_boto3_url_is_valid_only_for_its_key_and_time(s3, default_s3, bucket):
    at = {"Bucket": bucket, "Key": "public"}
    for key in "public", "private":
        s3.put_object(Bucket=bucket, Key=key, Body=b"text")
    other = default_s3.generate_presigned_url("get_object", at).replace("/public?", "/private?")
    expired = default_s3.generate_presigned_url("get_object", at, ExpiresIn=-60)
    for url, code in (other, "SignatureDoesNotMatch"), (expired, "AccessDenied"):
        response = httpx.get(url)
        assert response.status_code == 403 and f"<Code>{code}<" in response.text, response.text


@each_key
def test_django_storages(store, bucket, key):
    if not settings.configured:
        settings.configure()
    access_key, secret_key = store.keys
    storage = S3Storage(
        bucket_name=bucket,
        endpoint_url=store.endpoints[0],
        access_key=access_key,
        secret_key=secret_key,
    )
    name = storage.save(key, ContentFile(b"text"))
    assert fetch(storage.url(name)).text == "text"


@each_key
def test_s3cmd_signurl(store, s3, bucket, key):
    s3.put_object(Bucket=bucket, Key=key, Body=b"text")
    host = urlsplit(store.endpoints[0]).netloc
    s3cmd = [Path(sys.executable).with_name("s3cmd"), f"--host={host}", f"--host-bucket={host}"]
    url = store.run(*s3cmd, "--no-ssl", "signurl", f"s3://{bucket}/{key}", "+600").strip()
    assert url.startswith(f"{store.endpoints[0]}/")
    assert fetch(url).text == "text"
