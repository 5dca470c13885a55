"""A Huey application. `huey_jobs.py FIRST LAST` enqueues the jobs with these numbers."""

import os
import sys

import redis
from huey import RedisHuey

URL = os.environ["REDIS_URL"]
huey = RedisHuey("huey_jobs", url=URL)


@huey.task()
def record(number):
    return redis.Redis.from_url(URL).sadd("done", number)


if __name__ == "__main__":
    # A task is identified by its module, which must not be `__main__`.
    import huey_jobs

    for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        huey_jobs.record(number)
