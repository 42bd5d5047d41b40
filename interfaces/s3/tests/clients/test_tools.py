import random
import sys
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pyarrow.dataset
import pyarrow.fs
import pytest
from deltalake import DeltaTable, write_deltalake
from deltalake.exceptions import DeltaError
from dunlin.testing import Cluster


@pytest.fixture
def files(tmp_path):
    folder = tmp_path / "files"
    (folder / "a ü+").mkdir(parents=True)
    for name, size in [("empty", 0), ("a ü+/small", 900), ("large", 12 << 20)]:
        (folder / name).write_bytes(random.randbytes(size))
    return folder


def test_delta_keeps_every_acknowledged_append_while_a_node_is_killed(store, bucket):
    table, acknowledged = f"s3://{bucket}/table", []
    write_deltalake(table, pa.table({"n": [-1]}), storage_options=store.variables())

    def append(writer):
        node = writer % 3
        for n in range(writer * 10, writer * 10 + 10):
            if n == 3:
                store.cluster.nodes[2].kill()
            options = store.variables(node) | {"max_retries": "2"}
            try:
                write_deltalake(table, pa.table({"n": [n]}), mode="append", storage_options=options)
                acknowledged.append(n)
            except (DeltaError, OSError):
                node = 1

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(append, range(4)))
    rows = DeltaTable(table, storage_options=store.variables()).to_pyarrow_table()["n"].to_pylist()
    print(f"{len(acknowledged)} appends were acknowledged, and the table has {len(rows) - 1}")
    assert len(acknowledged) >= 30
    assert set(acknowledged) <= set(rows) and len(set(rows)) == len(rows)


def test_pyarrow(store, bucket):
    access_key, secret_key = store.keys
    s3 = pyarrow.fs.S3FileSystem(
        access_key=access_key,
        secret_key=secret_key,
        endpoint_override=store.endpoints[0],
        region="us-east-1",
    )
    table, path = pa.table({"n": range(90), "day": ["a", "b", "c"] * 30}), f"{bucket}/data"
    pyarrow.dataset.write_dataset(
        table,
        path,
        filesystem=s3,
        format="parquet",
        partitioning=["day"],
        partitioning_flavor="hive",
    )
    assert (
        pyarrow.dataset.dataset(path, filesystem=s3, partitioning="hive").to_table().sort_by("n")
        == table
    )
    s3.open_output_stream(f"{path}/empty").close()
    s3.move(f"{path}/empty", f"{path}/moved")
    s3.delete_dir(path)
    assert s3.get_file_info(pyarrow.fs.FileSelector(bucket, recursive=True)) == []


def test_rclone(store, s3, bucket, files):
    def rclone(*words):
        options = ["--s3-provider=Other", "--s3-env-auth", "--s3-upload-cutoff=5M", "--retries=1"]
        return store.run("rclone", f"--s3-endpoint={store.endpoints[0]}", *options, *words)

    remote = f":s3:{bucket}"
    rclone("sync", files, remote)
    rclone("touch", "--timestamp=2020-01-02T03:04:05", f"{remote}/large")
    assert "2020-01-0" in rclone("lsl", f"{remote}/large")
    rclone("check", files, remote)
    rclone("check", "--download", files, remote)
    rclone("purge", remote)
    assert bucket not in [it["Name"] for it in s3.list_buckets()["Buckets"]]


def test_restic(store, bucket, files, tmp_path):
    def restic(*words):
        store.run(
            "restic", "-r", f"s3:{store.endpoints[0]}/{bucket}", *words, RESTIC_PASSWORD="dummy"
        )

    restic("init")
    restic("backup", files)
    restic("check", "--read-data")
    restic("restore", f"latest:{files}", "--target", tmp_path / "restored")
    store.run("diff", "-r", files, tmp_path / "restored")
    restic("forget", "latest", "--prune")


def test_opentofu_respects_the_lock(store, s3, bucket, tmp_path):
    (tmp_path / "main.tf").write_text(f"""
        terraform {{
          backend "s3" {{
            bucket                      = "{bucket}"
            key                         = "state"
            endpoints                   = {{ s3 = "{store.endpoints[0]}" }}
            use_lockfile                = true
            use_path_style              = true
            skip_credentials_validation = true
            skip_requesting_account_id  = true
            skip_metadata_api_check     = true
          }}
        }}
        output "greeting" {{ value = "hello" }}
    """)
    tofu = ["tofu", f"-chdir={tmp_path}"]
    store.run(*tofu, "init")
    store.run(*tofu, "apply", "-auto-approve")
    assert b"hello" in s3.get_object(Bucket=bucket, Key="state")["Body"].read()
    s3.put_object(Bucket=bucket, Key="state.tflock", Body='{"ID": "other"}', IfNoneMatch="*")
    with pytest.raises(AssertionError, match="acquiring the state lock"):
        store.run(*tofu, "apply", "-auto-approve")


def test_mlflow(store, bucket, files, tmp_path):
    script = f"""if True:
        import mlflow
        experiment = mlflow.create_experiment("demo", artifact_location="s3://{bucket}/runs")
        with mlflow.start_run(experiment_id=experiment):
            mlflow.log_artifacts("{files}")
            mlflow.artifacts.download_artifacts(mlflow.get_artifact_uri() + "/", dst_path="{tmp_path}/copy")
    """
    store.run(
        sys.executable,
        "-c",
        script,
        MLFLOW_TRACKING_URI=f"sqlite:///{tmp_path}/mlflow.db",
        MLFLOW_S3_ENDPOINT_URL=store.endpoints[0],
    )
    store.run("diff", "-r", files, next((tmp_path / "copy").rglob("large")).parent)


def test_backup_into_another_dunlin(store, bucket):
    target, large = f"s3://{bucket}/backups", random.randbytes(3 << 20)
    with Cluster(1) as source, source.client() as client, source.client("copy") as copy:
        source.environment |= store.variables()
        for key, value in [("large", large), ("small", b"1")]:
            client.put(key, value)
            source.run("backup", "create", target)
        source.run("backup", "verify", target)
        source.run("restore", target, "--keyspace", "default", "--as", "copy", "--yes")
        assert (copy.get("large"), copy.get("small")) == (large, b"1")
