"""Increments keys in turn through a cluster client, until standard input ends.

    counter.py redis-py|valkey-glide|redis-cli HOST:PORT,... KEY...

For each line of input, it increments every key once more, and reports on the time since its last
report. No other client writes the keys, so each reply shows whether an acknowledged increment was
lost, and whether one was applied twice.
"""

import itertools
import os
import select
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "failover"))
from clients import connect

# A client that never recovers must not outlive its test.
OUTAGE_S_MAX = 60

library, servers, *keys = sys.argv[1:]
# redis-cli starts a process for each command.
PAUSE_S = 0.025 if library == "redis-cli" else 0.005
seeds = itertools.cycle(servers.split(","))
# valkey-glide logs each redirect on standard output.
reports = os.fdopen(os.dup(1), "w")
os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def redis_cli(key):
    """Starts at another node each time, so most commands are redirected."""
    command = ["redis-cli", "-c", "-u", f"redis://{next(seeds)}", "INCR", key]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return int(result.stdout + result.stderr)


increment = redis_cli if library == "redis-cli" else connect(library, "cluster", servers).incr
counts = dict.fromkeys(keys, 0)
report = dict.fromkeys(["writes", "gap_ms", "errors", "lost", "repeated"], 0)


def increment_until_acknowledged(key):
    start = time.monotonic()
    for attempts in itertools.count(1):
        time.sleep(PAUSE_S)
        try:
            count = increment(key)
            break
        except Exception as error:
            if attempts == 1:
                print(f"{key}: {error!r}", file=sys.stderr)
            if time.monotonic() - start > OUTAGE_S_MAX:
                raise
    report["writes"] += 1
    report["gap_ms"] = max(report["gap_ms"], round((time.monotonic() - start) * 1000))
    report["errors"] += attempts - 1
    report["lost"] += max(0, counts[key] + 1 - count)
    report["repeated"] += max(0, count - counts[key] - attempts)
    counts[key] = count


while True:
    is_asked = select.select([sys.stdin], [], [], 0)[0]
    if is_asked and not os.read(sys.stdin.fileno(), 1):
        break
    for key in keys:
        increment_until_acknowledged(key)
    if is_asked:
        print(*(f"{name}={value}" for name, value in report.items()), file=reports, flush=True)
        report = dict.fromkeys(report, 0)
