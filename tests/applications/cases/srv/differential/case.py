"""One generated object: its random choices, and the ways to observe it."""

import fcntl
import os
import random
import signal

import probe
from kernel import attempt


class Case:
    def __init__(self, kind, name, fixed):
        self.kind, self.name, self.fixed = kind, name, fixed
        self.random = random.Random(name)
        self.traits, self.descriptors, self.looks, self.uses = {}, {}, {}, {}

    def pick(self, trait, *values):
        """Draws a trait, unless the run has fixed its values."""
        self.traits[trait] = self.random.choice(self.fixed.get(f"{self.kind}.{trait}", values))
        return self.traits[trait]

    def maybe(self, trait, one_in=3):
        return self.pick(trait, True, *[False] * (one_in - 1))

    def some(self, values, most):
        return self.random.sample(list(values), self.random.randint(0, min(most, len(values))))

    def flags(self, trait, **flags):
        names = self.pick(trait, "|".join(self.some(flags, 3)))
        return sum(flags[name] for name in names.split("|") if name)

    def data(self, most=2000):
        return self.random.randbytes(self.random.randint(1, most))

    def path(self):
        return f"{self.pick('in', '/tmp', '/dev/shm')}/differential/{self.name}"

    def keep(self, name, file):
        """Gives a descriptor or socket random flags, and has the probe read it."""
        fd = file if isinstance(file, int) else file.fileno()
        os.set_inheritable(fd, self.random.random() < 0.5)
        attempt(os.set_blocking, fd, self.random.random() < 0.5)
        if self.maybe(f"{name}-owned", 8):
            attempt(fcntl.fcntl, fd, fcntl.F_SETOWN, os.getpid())
        if self.maybe(f"{name}-signal", 8):
            attempt(fcntl.fcntl, fd, fcntl.F_SETSIG, signal.SIGWINCH)
        self.descriptors[name] = lambda: probe.descriptor(file)
        return file

    def look(self, name, function, *arguments):
        """Adds a read that changes nothing. It is compared with its own result before the move."""
        self.looks[name] = lambda: function(*arguments)

    def use(self, name, function, *arguments):
        """Adds a destructive read. It is compared with the twin's, so its result must hold no pid, port or inode."""
        self.uses[name] = lambda: function(*arguments)

    def observe(self, reads):
        traits = " ".join(f"{name}={value}" for name, value in self.traits.items() if value not in (False, ""))
        values = {name: attempt(function) for name, function in reads.items()}
        return traits, dict(flatten(self.kind, values))


def flatten(path, value):
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from flatten(f"{path}/{key}", inner)
    else:
        yield path, repr(value)
