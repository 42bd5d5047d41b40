import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from samples import BODIES, DECODED_FOLDER, HIVE_FOLDER, LARGE, NAMES, each_name, put_names


@pytest.fixture
def s5cmd(endpoint, credentials):
    def run(*words):
        command = ["s5cmd", "--endpoint-url", endpoint, *words]
        ran = subprocess.run(
            command,
            env=os.environ | credentials,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    return run


# s5cmd's parts have 50 MiB.
@pytest.mark.parametrize("body", [*BODIES.values(), LARGE * 3], ids=[*BODIES, "multipart"])
def test_round_trip(s5cmd, bucket, tmp_path, body):
    (tmp_path / "file").write_bytes(body)
    s5cmd("cp", tmp_path / "file", f"s3://{bucket}/k")
    assert json.loads(s5cmd("head", f"s3://{bucket}/k")).get("size", 0) == len(body)
    assert bucket.etag("k").endswith("-2") == (len(body) > 50 << 20)
    s5cmd("cp", f"s3://{bucket}/k", tmp_path / "copy")
    subprocess.run(["cmp", tmp_path / "file", tmp_path / "copy"], check=True)


@each_name
@pytest.mark.parametrize("verb", ["cp", "mv"])
def test_copy_and_move(s5cmd, bucket, verb, name):
    put_names(bucket)
    s5cmd(verb, f"s3://{bucket}/{name}", f"s3://{bucket}/to/{name}")
    assert bucket.get(f"to/{name}") == name.encode()
    moved = {name} if verb == "mv" else set()
    assert set(bucket.list()) == set(NAMES.values()) - moved | {f"to/{name}"}


def test_paged_list_and_batch_delete_of_a_hive_folder(s5cmd, bucket):
    # s5cmd cannot ask for pages of fewer than 1,000 keys.
    keys, other = [f"{HIVE_FOLDER}{it:04}" for it in range(1001)], f"{DECODED_FOLDER}other"
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda it: bucket.put(it, b"1"), [*keys, other]))
    lines = s5cmd("--json", "ls", f"s3://{bucket}/{HIVE_FOLDER}").splitlines()
    assert [json.loads(it)["key"] for it in lines] == [f"s3://{bucket}/{it}" for it in keys]
    s5cmd("rm", f"s3://{bucket}/{HIVE_FOLDER}*")
    assert bucket.list() == [other]


def test_sync_uploads_only_what_is_missing(s5cmd, bucket, tmp_path):
    for name in NAMES.values():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    sync = ["sync", "--size-only", f"{tmp_path}/", f"s3://{bucket}/"]
    s5cmd(*sync)
    assert {it: bucket.get(it).decode() for it in bucket.list()} == {
        it: it for it in NAMES.values()
    }
    assert s5cmd(*sync) == ""


def test_presigned_get(s5cmd, bucket):
    put_names(bucket)
    for name in NAMES.values():
        assert httpx.get(s5cmd("presign", f"s3://{bucket}/{name}").strip()).text == name
