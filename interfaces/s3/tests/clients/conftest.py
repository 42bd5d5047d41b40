"""A three-node cluster that demands signatures. `.ci/s3` installs the clients and runs these."""

import os
import subprocess
import tomllib
import uuid

import boto3
import pytest
from botocore.config import Config
from dunlin.testing import Cluster


class Store:
    def __init__(self, cluster, scheme="http"):
        self.cluster = cluster
        sections = (tomllib.loads(node.config.read_text())["s3"] for node in cluster.nodes)
        self.endpoints = [f"{scheme}://{it['listen']}" for it in sections]
        self.keys = self.token("tests", "--admin", "*")

    def token(self, name, *options):
        made = self.cluster.run("token", "create", name, "--s3", *options)
        return made["access_key"], made["secret_key"]

    def client(self, node=0, keys=None):
        session = boto3.Session(*(keys or self.keys), region_name="us-east-1")
        config = Config(signature_version="s3v4", retries={"total_max_attempts": 1})
        return session.client(
            "s3", endpoint_url=self.endpoints[node], config=config, verify=str(self.cluster.ca)
        )

    def variables(self, node=0):
        return {
            "AWS_ENDPOINT_URL": self.endpoints[node],
            "AWS_ACCESS_KEY_ID": self.keys[0],
            "AWS_SECRET_ACCESS_KEY": self.keys[1],
            "AWS_REGION": "us-east-1",
            "AWS_ALLOW_HTTP": "true",
        }

    def run(self, *words, **variables):
        environment = os.environ | self.variables() | variables
        ran = subprocess.run(
            words, env=environment, capture_output=True, text=True, timeout=300, check=False
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout


@pytest.fixture(scope="session")
def store():
    with Cluster(auth=True) as cluster:
        yield Store(cluster)


@pytest.fixture
def tls_store():
    with Cluster(1, auth=True, tls=True) as cluster:
        yield Store(cluster, "https")


@pytest.fixture
def s3(store):
    store.cluster.heal()
    return store.client()


@pytest.fixture
def bucket(s3):
    name = str(uuid.uuid4())
    s3.create_bucket(Bucket=name)
    return name
