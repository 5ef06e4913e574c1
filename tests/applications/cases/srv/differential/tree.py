"""Builds the process tree of a seed, and asks its processes for their observations."""

import marshal
import os
import random
import signal
import sys

import files
import memory
import sandbox
import sockets
import tasks
from case import Case

KINDS = sockets.KINDS + files.KINDS + memory.KINDS + tasks.KINDS


class Process:
    """A child that generates its objects and its own children, and then answers `look` and `use`."""

    def __init__(self, serve, name, fixed, inherited=()):
        self.name = name
        (questions, self.questions), (self.answers, answers) = os.pipe(), os.pipe()
        if os.fork() == 0:
            try:
                os.dup2(questions, 0)
                os.dup2(answers, 1)
                os.close(answers)
                if not inherited:
                    os.closerange(3, 1 << 16)
                serve(name, fixed, inherited)
            except BaseException as error:  # noqa: BLE001
                sys.excepthook(*sys.exc_info())
                os.write(1, marshal.dumps(repr(error)))
            os._exit(1)
        os.close(questions)
        os.close(answers)
        self.answer()

    def ask(self, question):
        os.write(self.questions, question)
        return self.answer()

    def answer(self):
        with open(self.answers, "rb", closefd=False) as answers:
            answer = marshal.load(answers) if answers.peek() else "it has died"
        if isinstance(answer, str):
            raise ChildProcessError(f"seed {self.name}: {answer}")
        return answer

    def close(self):
        os.close(self.questions)
        os.close(self.answers)


def of_seed(seed, fixed):
    """The tree and the sandbox of a seed, as far as the fixed kinds allow them."""
    kinds = fixed.get("kinds")
    if kinds != ["sandbox"]:
        yield Process(serve, str(seed), fixed)
    if kinds is None or "sandbox" in kinds:
        yield Process(sandbox.serve, f"{seed}-sandbox", fixed)


def generate(kind, name, fixed):
    case = Case(kind.__name__, name, fixed)
    kind(case)
    return case


def serve(name, fixed, inherited):
    chance = random.Random(name)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    chance.choice([os.setsid, os.setpgrp, os.getpid])()
    kinds = [kind for kind in KINDS if kind.__name__ in fixed.get("kinds", [kind.__name__])]
    cases = [generate(chance.choice(kinds), f"{name}-{index}", fixed) for index in range(chance.randint(6, 14))]
    count = chance.choice([0] * 7 + [1, 1, 2]) if name.count(".") < 2 else 0
    children = [Process(serve, f"{name}.{index}", fixed, cases) for index in range(count)]
    # A waiting UNIX client whose process has changed its user is refused.
    if any(case.kind == "unix" and case.traits["state"] == "unaccepted" for case in cases):
        fixed = {"process.unprivileged": [False]} | fixed
    cases.append(generate(tasks.process, name, fixed))
    answer = {}
    while True:
        with open(1, "wb", closefd=False) as answers:
            marshal.dump(answer, answers)
        if (question := os.read(0, 4)) == b"look":
            answer = {case.name: case.observe(case.descriptors | case.looks) for case in cases}
            answer |= {f"{case.name} in {name}": case.observe(case.descriptors) for case in inherited}
        else:
            answer = {case.name: case.observe(case.uses) for case in cases}
        for child in children:
            answer |= child.ask(question)
