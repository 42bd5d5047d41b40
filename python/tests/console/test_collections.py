"""The browser for maps and sets."""

from playwright.sync_api import Page, expect

from dunlin.testing import Cluster

NAME = "<b>a/b%2F"


def test_maps_and_sets_are_browsed_and_edited(page: Page, dunlin_cluster: Cluster) -> None:
    def press(name: str) -> None:
        page.get_by_role("button", name=name, exact=True).click()

    def save() -> None:
        press("Save")
        expect(page.get_by_text("Saved.", exact=True)).to_be_visible()

    def items(*words: str) -> list[dict[str, object]]:
        return dunlin_cluster.run(words[0], "items", *words[1:], "--keyspace", "browsed")["entries"]

    dunlin_cluster.create_keyspace("browsed", "--merging")
    with dunlin_cluster.client("browsed") as db:
        db.put_many({f"tags/set/t/{n:03}": "" for n in range(70)} | {"z/map/a": "1"})
    page.goto(f"{dunlin_cluster.urls[0]}/console#/keyspaces")
    page.get_by_role("heading", name="browsed merging").get_by_role("link").click()
    rows = page.get_by_role("region", name="List").get_by_role("link")
    expect(rows.locator(".key")).to_have_text(["tags", "z"])
    rows.first.click()
    expect(page.get_by_text("50 members so far")).to_be_visible()
    press("More keys")
    expect(rows).to_have_count(70)
    rows.last.click()
    page.on("dialog", lambda dialog: dialog.accept())
    press("Remove")
    expect(page.get_by_text("It is not in the set.")).to_be_visible()
    assert len(items("set", "tags")) == 69

    page.get_by_label("Field or member").fill("new")
    press("Open")
    expect(page.get_by_role("heading", name="new")).to_be_visible()
    press("Add")
    page.get_by_label("Expires in").fill("1h")
    save()
    assert "expires_at_millis" in items("set", "tags", "new")[0]

    page.get_by_label("Type").select_option("map")
    page.get_by_label("Name").fill(NAME)
    page.get_by_label("Field or member").fill("x/y")
    press("Open")
    for action, value in [("Add", "1"), ("Edit", "2")]:
        press(action)
        page.get_by_label("Value").fill(value)
        save()
        assert [(it["key"], it["value"]) for it in items("map", NAME)] == [("x/y", value)]
        page.reload()
        expect(page.get_by_role("heading", name=NAME)).to_be_visible()
    dunlin_cluster.drop_keyspace("browsed")
