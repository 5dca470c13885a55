"""An RQ application. `rq_jobs.py FIRST LAST` enqueues the jobs with these numbers."""

import os
import sys

import redis
from rq import Queue

# `rq worker --config rq_jobs` reads this setting.
REDIS_URL = os.environ["REDIS_URL"]


def record(number):
    return redis.Redis.from_url(REDIS_URL).sadd("done", number)


if __name__ == "__main__":
    # redis-py's default timeout of 5 s would end the blocking reads early.
    queue = Queue(connection=redis.Redis.from_url(REDIS_URL, socket_timeout=70))
    first, last = map(int, sys.argv[1:])
    jobs = [queue.enqueue("rq_jobs.record", number) for number in range(first, last + 1)]
    # A worker runs during the second phase. Results are read with a blocking XREAD.
    if first > 0:
        assert all(job.latest_result(timeout=60).return_value == 1 for job in jobs)
