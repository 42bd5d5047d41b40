"""Materializes and serves features with Feast. Usage: features.py HOST:PORT FOLDER."""

import sys
from datetime import UTC, datetime, timedelta

import pandas
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.types import Int64

address, folder = sys.argv[1:]
now, day, drivers = datetime.now(UTC), timedelta(days=1), range(300)
trips = [3 * it for it in drivers]
pandas.DataFrame({"driver": drivers, "trips": trips, "at": now}).to_parquet(f"{folder}/a.parquet")

online = {"type": "redis", "connection_string": address, "key_ttl_seconds": 3600}
config = RepoConfig(
    project="rides",
    provider="local",
    registry=f"{folder}/registry.db",
    online_store=online,
    entity_key_serialization_version=3,
)
store = FeatureStore(repo_path=folder, config=config)
driver = Entity(name="driver", value_type=ValueType.INT64)
source = FileSource(path=f"{folder}/a.parquet", timestamp_field="at")
schema = [Field(name="trips", dtype=Int64)]
store.apply([driver, FeatureView(name="stats", entities=[driver], schema=schema, source=source)])

print("kill", flush=True)
store.materialize(now - day, now + day)
rows = [{"driver": it} for it in [*drivers, -1]]
assert store.get_online_features(["stats:trips"], rows).to_dict()["trips"] == [*trips, None]
store.teardown()
