"""Reads PROJECT.txt, which says which tests of a project run, and why the others do not.

    package NAME            the prefix of all classes below
    options OPTION...       Java options for all classes
    every REGEX             each class of the test jars that matches must be listed, so that none is forgotten
    run CLASS [OPTION...]   run this class. They start in this order, so the slow ones come first
    short CLASS [OPTION...] the same, and also in the short form
    host CLASS NAME         the name of the machine for this class, instead of localhost

The following lines exclude a CLASS or a CLASS#METHOD, and end with the reason:

    inside                  it reads or changes the inside of the Java server
    apache                  it fails on Apache too
    race                    it has a race within the client, which faster replies lose more often than Apache's
    differs                 it meets a difference that the manual lists
    serverless              it uses no server
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

EXCLUSIONS = ("inside", "apache", "race", "differs", "serverless")


@dataclass
class TestClass:
    name: str
    options: list[str] = field(default_factory=list)
    is_short: bool = False
    host: str = "localhost"
    excluded: list[str] = field(default_factory=list)
    # If there are any, only these methods run.
    only: list[str] = field(default_factory=list)


@dataclass
class Plan:
    package: str = ""
    options: list[str] = field(default_factory=list)
    every: str = "(?!)"
    classes: dict[str, TestClass] = field(default_factory=dict)
    excluded_classes: set[str] = field(default_factory=set)

    def unlisted(self, published: list[str]) -> list[str]:
        names = (name.removeprefix(self.package + ".") for name in published)
        listed = self.classes.keys() | self.excluded_classes
        return [name for name in names if re.fullmatch(self.every, name) and name not in listed]


def read(path: Path) -> Plan:
    plan = Plan()
    for number, line in enumerate(path.read_text().splitlines(), 1):
        match [] if line.startswith("#") else line.split():
            case []:
                pass
            case ["package", name]:
                plan.package = name
            case ["options", *options]:
                plan.options += options
            case ["every", pattern]:
                plan.every = pattern
            case ["run" | "short" as word, name, *options] if name not in plan.classes:
                plan.classes[name] = TestClass(name, options, word == "short")
            case ["host", name, host] if name in plan.classes:
                plan.classes[name].host = host
            case [word, name, _, *_] if word in EXCLUSIONS and "#" not in name and name not in plan.classes:
                plan.excluded_classes.add(name)
            case [word, name, _, *_] if word in EXCLUSIONS and "#" in name and name.split("#")[0] in plan.classes:
                name, method = name.split("#")
                plan.classes[name].excluded.append(method)
            case _:
                raise SystemExit(f"{path}:{number}: a wrong word, no reason, or a class that is listed twice or never")
    return plan
