"""Selects ZDTM's tests, runs commands in the lab, and counts results."""

import subprocess
import sys
from collections import Counter
from fnmatch import fnmatchcase
from pathlib import Path

ZDTM, RESULTS, PATTERNS = Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]


def matches(name, patterns):
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def listed(name, table):
    """The key of the table's row that has a pattern for this test."""
    return next((reason for reason, patterns in table.items() if matches(name, patterns.split())), None)


def select(*kinds):
    """The tests that the command line names, or else all, as paths such as static/pty00."""
    commands = [(kind, line) for kind in kinds for line in (ZDTM / kind / "commands").read_text().splitlines()]
    tests = sorted({Path(kind, line.split()[0]) for kind, line in commands})
    for pattern in PATTERNS:
        if not any(fnmatchcase(test.name, pattern) for test in tests):
            sys.exit(f"zdtm: no test matches {pattern}")
    return [test for test in tests if matches(test.name, PATTERNS or ["*"])]


def description(test):
    file = ZDTM / f"{test}.desc"
    return file.read_text() if file.exists() else ""


def in_site(site, *command, output=subprocess.PIPE):
    command = ["deploy/lab/lab", "exec", site, *command]
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, errors="replace", check=False
    )


class Report:
    """Each test's outcome, also written to a file as it comes. An outcome in capitals fails the run."""

    def __init__(self, name):
        self.file = RESULTS / f"{name}.tsv"
        self.file.write_text("")
        self.outcomes = {}

    def add(self, test, outcome, detail=""):
        self.outcomes[test] = outcome
        detail = " ".join(detail.split())
        with self.file.open("a") as file:
            file.write(f"{test}\t{outcome}\t{detail}\n")
        if outcome.isupper() or PATTERNS:
            print(f"{test}: {outcome} {detail}")

    def finish(self):
        counts = Counter(self.outcomes.values())
        for outcome, count in counts.most_common():
            print(f"{count:4} {outcome}")
        print(f"each test is in {self.file}")
        if any(outcome.isupper() for outcome in counts):
            sys.exit(1)
        if not PATTERNS and not counts["passed"]:
            sys.exit("zdtm: no test has passed")
        return counts
