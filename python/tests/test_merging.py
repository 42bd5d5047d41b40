"""The blocking maps and sets. clients/conformance tests those for asyncio."""

import httpx
import pytest

from dunlin import Client
from dunlin.testing import Cluster


@pytest.mark.dunlin_cluster(regions=["eu", "us"], chaos=True)
def test_isolated_regions_merge_their_updates(cluster: Cluster) -> None:
    url = f"{cluster.urls[0]}/v1/keyspaces/shop?timeout=60s"
    httpx.put(url, json={"merging": True}, timeout=60, trust_env=False).raise_for_status()
    urls = {node.region: node.url for node in cluster.nodes}
    with Client(urls["eu"], keyspace="shop") as eu, Client(urls["us"], keyspace="shop") as us:
        for field in ("ink", "pens"):
            us.map("cart").put(field, "1", level="all")
        with cluster.faults.partition("us"):
            eu.map("cart").put("paper", "2", ttl=600)
            assert us.map("cart").get("paper") is None
            assert us.map("cart").delete() == 2
            eu.set("tags").add("old")
            tags = us.set("tags")
            tags.add("sale")
            tags.add("new")
            tags.remove("new")
            assert "sale" in tags and "new" not in tags
        cluster.faults.heal()
        assert dict(eu.map("cart").items(level="all")) == {"paper": b"2"}
        assert list(tags.items(level="all")) == ["old", "sale"]
        with us.map("cart").watch(initial=True) as watch:
            assert any(it.key == "paper" for it in iter(lambda: watch.poll(30), None))
    cluster.drop_keyspace("shop")
