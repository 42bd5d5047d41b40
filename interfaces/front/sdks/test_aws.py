"""The AWS SDKs for Go and Java. They get an endpoint and keys, and otherwise use their defaults."""

import hashlib
import io

import httpx
import pytest
from driver import Driver, DriverError
from samples import BODIES, DECODED_FOLDER, HIVE_FOLDER, LARGE, NAMES, each_name, put_names

SDKS = ["go:aws1", "go:aws2", "java:aws1", "java:aws2"]
# The second SDK for Go has two transfer managers.
each_manager = pytest.mark.parametrize("sdk", [*SDKS, "go:aws2-transfermanager"], indirect=True)
each_sdk = pytest.mark.parametrize("sdk", SDKS, indirect=True)


@pytest.fixture(scope="module")
def drivers():
    yield (drivers := {})
    for driver in drivers.values():
        driver.close()


@pytest.fixture
def sdk(request, drivers, endpoint, credentials):
    """Tests share a driver, because a JVM takes seconds to load an SDK."""
    return drivers.setdefault(request.param, Driver(request.param, endpoint, credentials))


@pytest.fixture
def file(tmp_path):
    return tmp_path / "file"


def md5(body):
    return hashlib.md5(body).hexdigest()


@each_sdk
def test_bucket_exists(sdk, bucket):
    assert sdk.exists(bucket) == ["true"]


@each_sdk
def test_missing_bucket_and_object(sdk, bucket, file):
    assert sdk.exists("missing") == ["false"]
    with pytest.raises(DriverError, match="NoSuchKey"):
        sdk.get(bucket, "missing", file)


@each_sdk
@pytest.mark.parametrize("body", BODIES.values(), ids=BODIES)
def test_put_head_get(sdk, bucket, file, tmp_path, body):
    file.write_bytes(body)
    sdk.put(bucket, "k", file)
    assert bucket.get("k") == body
    size, etag = sdk.head(bucket, "k")
    assert (int(size), etag.strip('"')) == (len(body), md5(body))
    sdk.get(bucket, "k", tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == body


@each_manager
def test_multipart_upload(sdk, bucket, file, tmp_path):
    file.write_bytes(LARGE)
    sdk.upload(bucket, "k", file)
    assert md5(bucket.get("k")) == md5(LARGE)
    size, etag = sdk.head(bucket, "k")
    assert (int(size), etag.strip('"')) == (len(LARGE), bucket.etag("k"))
    assert int(bucket.etag("k").split("-")[1]) > 1
    sdk.get(bucket, "k", tmp_path / "copy")
    assert md5((tmp_path / "copy").read_bytes()) == md5(LARGE)


@each_manager
@pytest.mark.parametrize("body", [*BODIES.values(), LARGE], ids=[*BODIES, "multipart"])
def test_managed_round_trip(sdk, bucket, file, tmp_path, body):
    file.write_bytes(body)
    sdk.upload(bucket, "k", file)
    sdk.download(bucket, "k", tmp_path / "copy")
    assert md5((tmp_path / "copy").read_bytes()) == md5(body)


@each_manager
def test_managed_download_of_another_clients_parts(sdk, s3, bucket, file):
    s3.upload_fileobj(io.BytesIO(LARGE), bucket.name, "k")
    sdk.download(bucket, "k", file)
    assert md5(file.read_bytes()) == md5(LARGE)


@each_sdk
@each_name
def test_copy_and_move(sdk, bucket, name):
    put_names(bucket)
    sdk.copy(bucket, name, f"to/{name}")
    assert bucket.get(f"to/{name}") == name.encode()
    sdk.delete(bucket, name)
    assert set(bucket.list()) == set(NAMES.values()) - {name} | {f"to/{name}"}


@each_sdk
@pytest.mark.parametrize("verb", ["list_v1", "list_v2"])
def test_paged_list_of_a_hive_folder(sdk, bucket, verb):
    keys = sorted(HIVE_FOLDER + it for it in [*NAMES.values(), "z"])
    for key in [*keys, f"{DECODED_FOLDER}other"]:
        bucket.put(key, b"1")
    assert sdk.call(verb, bucket, HIVE_FOLDER) == keys


@each_sdk
def test_conditional_puts(sdk, bucket, file):
    def put(body, *condition):
        file.write_bytes(body)
        sdk.put_if(bucket, "k", file, *condition)

    put(b"first", "If-None-Match", "*")
    with pytest.raises(DriverError, match="PreconditionFailed"):
        put(b"refused", "If-None-Match", "*")
    _, etag = sdk.head(bucket, "k")
    put(b"second", "If-Match", etag)
    with pytest.raises(DriverError, match="PreconditionFailed"):
        put(b"stale", "If-Match", etag)
    assert bucket.get("k") == b"second"


@each_sdk
def test_batch_delete(sdk, bucket):
    keys = [*NAMES.values(), "a&b<c>"]
    for key in [*keys, "kept"]:
        bucket.put(key, b"1")
    assert sorted(sdk.delete_batch(bucket, *keys, "missing")) == sorted([*keys, "missing"])
    assert bucket.list() == ["kept"]


@each_sdk
def test_presigned_put_and_get(sdk, bucket):
    for name in NAMES.values():
        put = httpx.put(*sdk.presign(bucket, name, "PUT"), content=name)
        assert put.status_code == 200, put.text
        assert httpx.get(*sdk.presign(bucket, name, "GET")).text == name
    assert bucket.list() == sorted(NAMES.values())
