"""Describes the public interface of the Python package, and compares it with a snapshot.

To freeze a release:
`python checks/compat/python_api.py > checks/compat/snapshots/python-RELEASE.jsonl`.
`python/tests/test_compatibility.py` checks the package against every such file.
"""

import ast
import dataclasses
import importlib
import inspect
import json
import pkgutil
import re
import typing
from collections.abc import Iterator
from typing import Any

import dunlin

Facts = dict[str, Any]

PROTOCOLS = re.compile(r"__(init|eq|a?(enter|exit|iter|next))__")


def is_own(thing: object) -> bool:
    return str(getattr(thing, "__module__", "")).split(".")[0] == "dunlin"


def function(thing: Any) -> Facts:
    """Parameters are spelled as in a signature. `**options: Unpack[...]` counts as its keys."""
    facts: Facts = {"kind": "function", "positional": [], "keywords": []}
    if inspect.iscoroutinefunction(thing) or inspect.isasyncgenfunction(thing):
        facts["kind"] = "coroutine" if inspect.iscoroutinefunction(thing) else "async generator"
    signature = inspect.signature(thing)
    for it in signature.parameters.values():
        text = str(it.replace(annotation=it.empty))
        if str(it.annotation).startswith("Unpack["):
            known = vars(dunlin._core.operations) | inspect.unwrap(thing).__globals__
            options = known[it.annotation[len("Unpack[") : -1]]
            facts["keywords"] += [f"{name}=..." for name in options.__annotations__]
        elif it.kind in (it.KEYWORD_ONLY, it.VAR_KEYWORD):
            facts["keywords"].append(text)
        else:
            facts["positional"].append(text + "/" * (it.kind is it.POSITIONAL_ONLY))
    return facts | {"returns": str(signature.return_annotation)}


def members(path: str, kind: type) -> Iterator[tuple[str, Facts]]:
    bases = [base.__name__ for base in kind.__mro__[1:] if "._" not in base.__module__]
    yield path, {"kind": "class", "bases": bases}
    for base in filter(is_own, reversed(kind.__mro__)):
        assigned = [
            node.attr
            for node in ast.walk(ast.parse(inspect.getsource(base)))
            if isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and ast.unparse(node.value) == "self"
        ]
        for name in [*assigned, *inspect.get_annotations(base), *vars(base)]:
            if not name.startswith("_") or PROTOCOLS.fullmatch(name):
                member = getattr(kind, name, None)
                facts = function(member) if inspect.isfunction(member) else {"kind": "attribute"}
                yield f"{path}.{name}", facts
    if dataclasses.is_dataclass(kind):
        # `astuple` and `asdict` would show a further field.
        yield f"{path} fields", {"names": [field.name for field in dataclasses.fields(kind)]}
    if typing.is_typeddict(kind):
        yield f"{path} required", {"names": sorted(vars(kind)["__required_keys__"])}


def describe() -> dict[str, Facts]:
    """Returns the facts about each public name."""
    found: dict[str, Facts] = {}
    paths = [it.name for it in pkgutil.walk_packages(dunlin.__path__, "dunlin.")]
    for path in ["dunlin", *(path for path in paths if "._" not in path)]:
        module = importlib.import_module(path)
        found[path] = {"kind": "module", "exports": getattr(module, "__all__", [])}
        for node in ast.parse(inspect.getsource(module)).body:
            if not isinstance(node, ast.ClassDef | ast.FunctionDef) or node.name.startswith("_"):
                continue
            name, thing = f"{path}.{node.name}", getattr(module, node.name)
            marks = [text for text in map(ast.unparse, node.decorator_list) if "fixture" in text]
            if marks:
                found[name] = {"kind": marks[0]}
            else:
                found |= members(name, thing) if inspect.isclass(thing) else {name: function(thing)}
        for name in found[path]["exports"]:
            thing = getattr(module, name)
            if inspect.isclass(thing):
                found[f"{path}.{name}"] = {"kind": f"{thing.__module__}.{thing.__name__}"}
            elif inspect.isfunction(thing):
                found[f"{path}.{name}"] = function(thing)
    for code in dunlin.errors._CLASSES:
        kinds = type(dunlin.errors.error_of(code, "")).__mro__
        found[f"code {code}"] = {"bases": [kind.__name__ for kind in kinds]}
    return found


def is_kept(fact: str, old: Any, new: Any) -> bool:
    """Lists may grow, but parameters only by optional ones, and positional ones only at the end."""
    if new is None or fact not in ("bases", "exports", "positional", "keywords"):
        return bool(old == new)
    if not set(old) <= set(new) or (fact == "positional" and new[: len(old)] != old):
        return False
    added = set(new) - set(old)
    return fact in ("bases", "exports") or all("=" in it or "*" in it for it in added)


def breaks(old: dict[str, Facts], new: dict[str, Facts]) -> list[str]:
    """Returns the changes that can break a program."""
    return [
        f"{name}: {fact} was {was}, and is {new.get(name, {}).get(fact, 'gone')}"
        for name, facts in old.items()
        for fact, was in facts.items()
        if not is_kept(fact, was, new.get(name, {}).get(fact))
    ]


if __name__ == "__main__":
    for line in sorted(describe().items()):
        print(json.dumps(line))
