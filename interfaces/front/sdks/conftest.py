"""Three nodes that demand credentials, behind load balancers. `.ci/sdks` runs these tests."""

import tomllib
import uuid

import boto3
import pytest
from balancer import HOST, Balancer, serving
from botocore.config import Config
from dunlin.testing import Cluster


def balancer(cluster, interface):
    configs = (tomllib.loads(node.config.read_text()) for node in cluster.nodes)
    return Balancer([int(it[interface]["listen"].removeprefix(f"{HOST}:")) for it in configs])


@pytest.fixture(scope="session")
def cluster():
    with Cluster(3, auth=True) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def token(cluster):
    return cluster.run("token", "create", "sdks", "--s3", "--admin", "*")


@pytest.fixture(scope="session")
def redis_url(cluster, token):
    with serving(balancer(cluster, "redis")) as address:
        yield f"redis://:{token['token']}@{address}"


@pytest.fixture(scope="session")
def endpoint(cluster):
    with serving(balancer(cluster, "s3")) as address:
        yield f"http://{address}"


@pytest.fixture(scope="session")
def credentials(token):
    return {
        "AWS_ACCESS_KEY_ID": token["access_key"],
        "AWS_SECRET_ACCESS_KEY": token["secret_key"],
        "AWS_REGION": "us-east-1",
    }


@pytest.fixture(scope="session")
def s3(endpoint, token):
    """boto3, which prepares and verifies the work of the other clients."""
    session = boto3.Session(token["access_key"], token["secret_key"], region_name="us-east-1")
    return session.client("s3", endpoint_url=endpoint, config=Config(signature_version="s3v4"))


class Bucket:
    def __init__(self, s3):
        self.s3, self.name = s3, str(uuid.uuid4())
        s3.create_bucket(Bucket=self.name)

    def __str__(self):
        return self.name

    def put(self, key, body):
        return self.s3.put_object(Bucket=self.name, Key=key, Body=body)["ETag"]

    def get(self, key):
        return self.s3.get_object(Bucket=self.name, Key=key)["Body"].read()

    def etag(self, key):
        return self.s3.head_object(Bucket=self.name, Key=key)["ETag"].strip('"')

    def list(self):
        return [it["Key"] for it in self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])]


@pytest.fixture
def bucket(s3):
    return Bucket(s3)
