"""Adds the numbers 0, 1, ... to a set until standard input ends, and then prints a report.

    writer.py redis-py|valkey-glide standalone|sentinel|cluster HOST:PORT,... KEY
"""

import select
import sys
import time

from clients import connect

PAUSE_S = 0.005

library, mode, servers, key = sys.argv[1:]
client = connect(library, mode, servers)
acknowledged, errors, gap, last = set(), 0, 0.0, None
while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
    member = str(len(acknowledged) + errors).encode()
    try:
        client.sadd(key, [member] if library == "valkey-glide" else member)
    except Exception as error:
        print(f"{key}: {error!r}", file=sys.stderr)
        errors += 1
        continue
    now = time.monotonic()
    gap, last = max(gap, now - (last or now)), now
    acknowledged.add(member)
lost = len(acknowledged - set(client.smembers(key)))
print(f"writes={len(acknowledged)} gap_ms={gap * 1000:.0f} errors={errors} lost={lost}")
