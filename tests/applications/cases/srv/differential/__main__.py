"""The differential test's first process. It answers each line on port 7000 with a list of failures, in JSON.

build FIRST COUNT [FIXED]   generates these seeds. FIXED restricts choices: {"kinds": ["tcp"], "tcp.state": ["reset"]}
look                        compares the harmless reads with those after `build`
use                         compares the destructive reads with those of twins, which `build` made and used up
refused                     lists the refused states instead: the words of a refusal, a tab, and arguments for `build`
"""

import json
import os
import signal
import socket
import sys
import time

import changes
from kernel import attempt, read
from tree import of_seed

IFA_F_TENTATIVE = 0x40


class Run:
    def __init__(self):
        self.trees, self.expected = [], {}

    def build(self, first, count, fixed="{}"):
        for question in "use", "look":
            self.clear()
            seeds = range(int(first), int(first) + int(count))
            self.trees = [tree for seed in seeds for tree in of_seed(seed, json.loads(fixed))]
            # Delayed acknowledgements take up to 200 ms.
            time.sleep(0.3)
            self.expected[question] = self.ask(question)
        return []

    def clear(self):
        for pid in filter(str.isdigit, os.listdir("/proc")):
            if pid != "1":
                attempt(os.kill, int(pid), signal.SIGKILL)
        while attempt(os.wait) != "ECHILD":
            pass
        while self.trees:
            self.trees.pop().close()
        os.system("ipcrm --all=shm; ipcrm --all=sem; ipcrm --all=msg")
        os.system("for d in /tmp/differential /dev/shm/differential; do rm -rf $d; mkdir -m 777 $d; done")

    def ask(self, question):
        return {name: seen for tree in self.trees for name, seen in tree.ask(question.encode()).items()}

    def compare(self, question):
        for name, (traits, new) in self.ask(question).items():
            old = self.expected[question][name][1]
            for key in old | new:
                if old.get(key) != new.get(key):
                    difference = f"{key}: {old.get(key)} became {new.get(key)} [{traits}]"
                    if not changes.lists(difference):
                        yield f"seed {name}: {difference}"

    def answer(self, verb, *arguments):
        if verb == "build":
            return self.build(*arguments)
        return list(refused() if verb == "refused" else self.compare(verb))


def refused():
    for cause, kind, traits in changes.REFUSED:
        fixed = {"kinds": [kind]} | {f"{kind}.{trait}": [value] for trait, value in traits.items()}
        yield f"{cause}\t0 1 {json.dumps(fixed)}"


def main():
    if os.getpid() != 1:
        sys.exit("it ends all other processes, so it runs only as the first process of a container")
    while any(int(line.split()[4], 16) & IFA_F_TENTATIVE for line in read("/proc/net/if_inet6").splitlines()):
        time.sleep(0.1)
    run, listener = Run(), socket.create_server(("", 7000))
    while True:
        with listener.accept()[0] as client, client.makefile() as lines:
            for line in lines:
                try:
                    failures = run.answer(*line.split(maxsplit=3))
                except OSError as error:
                    failures = [str(error)]
                client.sendall(f"{json.dumps(failures)}\n".encode())


main()
