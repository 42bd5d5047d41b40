import base64
import hashlib
import io
import random
import time
import zlib
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from botocore.exceptions import ClientError

LARGE = random.Random(1).randbytes(17 << 20)


def code_of(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return "OK"


def test_managed_transfers(store, s3, bucket):
    s3.upload_fileobj(io.BytesIO(LARGE), bucket, "a", ExtraArgs={"Metadata": {"by": "ada"}})
    head = s3.head_object(Bucket=bucket, Key="a")
    parts = [hashlib.md5(LARGE[at << 23 : at + 1 << 23]).digest() for at in range(3)]
    assert head["ETag"] == f'"{hashlib.md5(b"".join(parts)).hexdigest()}-3"'
    assert head["Metadata"] == {"by": "ada"}
    store.client(1).copy({"Bucket": bucket, "Key": "a"}, bucket, "b")
    store.client(2).download_fileobj(bucket, "b", copy := io.BytesIO())
    assert copy.getvalue() == LARGE
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


def test_checksums_in_trailers_over_tls(tls_store):
    s3, at = tls_store.client(), {"Bucket": "default", "Key": "k"}
    for algorithm in ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"]:
        s3.put_object(**at, Body=LARGE[: 2 << 20], ChecksumAlgorithm=algorithm)
        found = s3.get_object(**at, ChecksumMode="ENABLED")
        assert found[f"Checksum{algorithm}"] and "ContentEncoding" not in found
        assert found["Body"].read() == LARGE[: 2 << 20]
        assert f"Checksum{algorithm}" not in s3.get_object(**at, Range="bytes=0-9")


def test_a_failed_completion_leaves_the_upload_open(store, s3, bucket):
    at = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**at, Body=b"old")
    at["UploadId"] = s3.create_multipart_upload(
        **at, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT"
    )["UploadId"]
    etag = s3.upload_part(**at, PartNumber=10, Body=b"new")["ETag"]
    assert [(it["PartNumber"], it["Size"]) for it in s3.list_parts(**at)["Parts"]] == [(10, 3)]
    whole = at | {"MultipartUpload": {"Parts": [{"PartNumber": 10, "ETag": etag}]}}
    assert code_of(s3.complete_multipart_upload, **whole, IfNoneMatch="*") == "PreconditionFailed"
    assert code_of(s3.complete_multipart_upload, **whole, ChecksumCRC32="AAAAAA==") == "BadDigest"
    crc = base64.b64encode(zlib.crc32(b"new").to_bytes(4)).decode()
    for node in range(3):
        assert store.client(node).complete_multipart_upload(**whole)["ChecksumCRC32"] == crc
    assert code_of(s3.abort_multipart_upload, **at) == "NoSuchUpload"


def test_racing_creators_have_one_winner(store, s3, bucket):
    clients = [store.client(number % 3) for number in range(6)]

    def create(number, key):
        return code_of(
            clients[number].put_object, Bucket=bucket, Key=key, Body=str(number), IfNoneMatch="*"
        )

    with ThreadPoolExecutor(6) as threads:
        for key in map(str, range(10)):
            codes = list(threads.map(create, range(6), [key] * 6))
            assert sorted(codes) == ["OK"] + ["PreconditionFailed"] * 5
            assert int(s3.get_object(Bucket=bucket, Key=key)["Body"].read()) == codes.index("OK")


def test_odd_keys_survive_lists_copies_and_deletes(s3, bucket):
    keys = sorted([" ", "a b+c%20", "/a//b/", "a/../b", "<&>'\"", "?#", "ü/😀", "a\r\n\t"])
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=key)
        s3.copy_object(Bucket="default", Key="copy", CopySource={"Bucket": bucket, "Key": key})
        assert s3.get_object(Bucket="default", Key="copy")["Body"].read().decode() == key
        s3.create_multipart_upload(Bucket=bucket, Key=key)
    for call, items in [
        ("list_objects", "Contents"),
        ("list_objects_v2", "Contents"),
        ("list_object_versions", "Versions"),
        ("list_multipart_uploads", "Uploads"),
    ]:
        pages = s3.get_paginator(call).paginate(Bucket=bucket, PaginationConfig={"PageSize": 1})
        assert [it["Key"] for page in pages for it in page[items]] == keys
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys]})
    s3.delete_bucket(Bucket=bucket)
    assert code_of(s3.head_bucket, Bucket=bucket) == "404"


def test_presigned_urls_expire_with_their_token(store, bucket):
    s3 = store.client(keys=store.token("brief", "--write", bucket, "--ttl", "5s"))
    put, get = (
        s3.generate_presigned_url(it, {"Bucket": bucket, "Key": "a b"})
        for it in ["put_object", "get_object"]
    )
    httpx.put(put, content="text").raise_for_status()
    assert (
        httpx.get(get).text
        == store.cluster.run("get", "a b", "--keyspace", bucket)["value"]
        == "text"
    )
    time.sleep(5.5)
    assert "InvalidAccessKeyId" in httpx.get(get).text


def test_parts_count_towards_the_quota(store, s3):
    store.cluster.create_keyspace("small", "--max-bytes", "4MiB")
    with pytest.raises(ClientError, match="QuotaExceeded.*KEYSPACE_FULL"):
        s3.upload_fileobj(io.BytesIO(LARGE), "small", "k")


def test_a_header_picks_the_level(store, s3, bucket):
    store.cluster.nodes[2].kill()
    s3.put_object(Bucket=bucket, Key="k")
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
    assert httpx.get(url).status_code == 200
    level = {"x-dunlin-consistency": "all"}
    assert httpx.get(url, headers=level).status_code == 200, "it is not signed"

    def choose(request, **_):
        request.headers.add_header(*next(iter(level.items())))

    s3.meta.events.register("before-sign.s3.GetObject", choose)
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
    s3.meta.events.unregister("before-sign.s3.GetObject", choose)
    assert httpx.get(url, headers=level, timeout=30).status_code == 503
