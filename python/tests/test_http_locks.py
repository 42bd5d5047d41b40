"""The lock routes exclude the other clients, and every request can be repeated."""

import uuid
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

import dunlin
from dunlin import Client
from dunlin.testing import Cluster

HTTP = httpx.Client(trust_env=False, timeout=90, headers={"connection": "close"})


def post(url: str, db: Client, verb: str, **fields: str) -> httpx.Response:
    return HTTP.post(f"{url}/v1/locks/{db.keyspace}:{verb}", json={"name": "job"} | fields)


def test_a_retry_keeps_its_token_and_others_are_excluded(cluster: Cluster, db: Client) -> None:
    (a, b, c), own = cluster.urls, {"holder": uuid.uuid4().hex, "lease": "1h", "value": "me"}
    with cluster.faults.lose_reply(), pytest.raises(httpx.TransportError):
        post(a, db, "acquire", **own)
    token = db.get_entry("lock:job").version
    assert post(b, db, "acquire", **own | {"lease": "1s"}).json() == {"token": token}
    assert post(c, db, "renew", token=token).status_code == 204
    entry = db.get_entry("lock:job")
    assert (entry.text, entry.attributes["lock-lease-millis"]) == ("me", "3600000")
    assert not db.lock("job", wait=0).acquire()
    with pytest.raises(dunlin.ConditionFailed, match="`me` holds"):
        cluster.run("lock", "job", "--keyspace", db.keyspace, "--no-wait", "--", "true")
    assert post(a, db, "release", holder=own["holder"]).status_code == 204
    with db.lock("job", wait=0) as later:
        assert later.token > token
        assert post(a, db, "release", token=token).status_code == 204
        assert post(b, db, "renew", token=token).status_code == 412
        assert post(c, db, "acquire", **own, wait="100ms").json()["in_doubt"] is False


def test_duplicates_that_wait_for_a_lease_get_one_token(cluster: Cluster, db: Client) -> None:
    old = post(cluster.urls[0], db, "acquire", holder=uuid.uuid4().hex, lease="1s").json()["token"]
    own = {"holder": uuid.uuid4().hex, "wait": "15s"}
    with ThreadPoolExecutor(6) as pool:
        grants = list(pool.map(lambda it: post(it, db, "acquire", **own), cluster.urls * 2))
    [token] = {it.json()["token"] for it in grants}
    assert token > old and max(it.elapsed.total_seconds() for it in grants) >= 1
    assert post(cluster.urls[1], db, "release", token=token).status_code == 204
    assert db.get("lock:job") is None


def test_a_retry_after_a_rename_waits_for_its_own_claim(cluster: Cluster, db: Client) -> None:
    url, own = cluster.urls[0], {"holder": uuid.uuid4().hex, "lease": "3s"}
    token = post(url, db, "acquire", **own).json()["token"]
    cluster.run("keyspace", "rename", db.keyspace, "former", "--timeout", "60s")
    cluster.create_keyspace(db.keyspace)
    assert post(url, db, "acquire", **own).status_code == 412
    assert post(url, db, "renew", token=token).status_code == 412
    assert post(url, db, "acquire", **own, wait="60s").json()["token"] > token
    cluster.drop_keyspace("former")


def test_mistakes_change_nothing(cluster: Cluster, db: Client) -> None:
    url, holder, version = cluster.urls[0], uuid.uuid4().hex, db.put("lock:job", "no lock")
    for verb, fields, said in [
        ("acquire", {"holder": "web1"}, "random id"),
        ("acquire", {"holder": holder, "lease": "1ms"}, "100 ms"),
        ("acquire", {"holder": holder, "wait": "1h"}, "at most 60s"),
        ("acquire", {"holder": holder, "name": ""}, "empty"),
        ("renew", {"token": "x"}, "not from `acquire`"),
        ("renew", {"token": version}, "lost"),
        ("release", {}, "either"),
        ("steal", {}, ":acquire"),
    ]:
        assert said in post(url, db, verb, **fields).json()["detail"]
    post(url, db, "release", token=version).raise_for_status()
    assert db.get_entry("lock:job").version == version


def test_a_wait_needs_the_right_to_write_throughout() -> None:
    with Cluster(1, auth=True) as cluster, cluster.client() as db, db.lock("job"):

        def wait(token: str) -> int:
            url = f"{cluster.urls[0]}/v1/locks/default:acquire"
            fields = {"name": "job", "holder": uuid.uuid4().hex, "wait": "60s"}
            headers = {"authorization": f"Bearer {token}"}
            return HTTP.post(url, json=fields, headers=headers).status_code

        assert wait(cluster.create_token("reader", read="default")) == 403
        brief = cluster.run("token", "create", "brief", "--write", "default", "--ttl", "2s")
        assert wait(brief["token"]) == 401
