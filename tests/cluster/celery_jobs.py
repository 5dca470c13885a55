"""A Celery application. `celery_jobs.py FIRST LAST` enqueues the jobs with these numbers."""

import os
import sys

import redis
from celery import Celery

URL = os.environ["REDIS_URL"]
app = Celery("celery_jobs", broker=URL, backend=URL)


@app.task(name="record", acks_late=True)
def record(number):
    return redis.Redis.from_url(URL).sadd("done", number)


if __name__ == "__main__":
    for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        record.delay(number)
