"""Runs zdtm.py in a site with Godwit's CRIU, and the tests that do not pass again with the unpatched one."""

import re

from suite import PATTERNS, RESULTS, Report, description, in_site, listed, select

PATCHED, UNPATCHED = "/opt/lib/godwit/criu", "criu"

# These would change the machine outside the site.
LEFT_OUT = {
    "cgroup hierarchies": "cgroup*",
    "security policies": "apparmor* selinux* change_mnt_context",
    "binfmt_misc": "binfmt_misc",
    "kernel modules": "autofs conntracks macvlan mnt_enablefs sit",
    "tracing": "mnt_tracefs uprobes",
    "the machine's devices": "console rtc vt",
    "huge pages": "*-hugetlb maps09 maps10",
    "huge allocations": "maps03 maps04 maps007 thread-bomb unlink_multiple_largefiles",
}


def flavour(test):
    """With namespaces if the test allows them: as in a container, no pid is then still in use at the restore."""
    allowed = re.search(r"""flavor['"]\s*:\s*['"]([a-z ]+)""", description(test))
    return min(allowed[1].split(), key=["ns", "h", "uns"].index) if allowed else "ns"


def run(criu, label, tests):
    """Maps each test that does not pass to the reason."""
    path = in_site("s1", "sh", "-c", f"rm -f /run/criu.kdat /run/criu/criu.kdat; command -v {criu}").stdout.strip()
    log = RESULTS / f"{label}.log"
    with log.open("w") as output:
        for chosen in sorted({flavour(test) for test in tests}):
            options = ["--criu-bin", path, "--flavor", chosen, "--parallel=4", "--keep-going", "--ignore-taint"]
            options += [f"--test=zdtm/{test}" for test in tests if flavour(test) == chosen]
            in_site("s1", "python3", "-u", "/var/lib/godwit/test/zdtm.py", "run", *options, output=output)
    text = log.read_text(errors="replace")
    reasons = dict(re.findall(r"Test zdtm/(\S+) (FAIL at [^#\n]*)", text))
    reasons |= {test: f"skipped: {why}" for test, why in re.findall(r"Skipping zdtm/(\S+) \((.*)\)", text)}
    return {test: reasons.get(str(test), "no verdict") for test in tests if f"Test zdtm/{test} PASS" not in text}


def main():
    report, tests = Report("plain"), []
    for test in select("static", "transition"):
        if reason := listed(test.name, LEFT_OUT):
            report.add(test, "left out", reason)
        elif "noauto" in description(test) and test.name not in PATTERNS:
            report.add(test, "manual in ZDTM")
        else:
            tests.append(test)
    ours = run(PATCHED, "patched", tests)
    theirs = run(UNPATCHED, "unpatched", list(ours))
    for test in tests:
        if test not in ours:
            report.add(test, "passed")
        elif test not in theirs:
            report.add(test, "PASSED ONLY UNPATCHED", ours[test])
        else:
            report.add(test, "skipped by ZDTM" if ours[test].startswith("skipped") else "failed with both", ours[test])
    report.finish()


main()
