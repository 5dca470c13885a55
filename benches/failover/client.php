<?php
// Like client.py, for phpredis. The library leaves it to the program to ask the Sentinels for the
// master, and to connect again after an exception.

[, $mode, $addresses, $task, $key] = $argv;
$servers = array_map(fn($it) => explode(":", $it), explode(",", $addresses));

function master(array $sentinels): array {
    foreach ($sentinels as [$host, $port]) {
        try {
            $sentinel = version_compare(phpversion("redis"), "6", "<")
                ? new RedisSentinel($host, (int) $port)
                : new RedisSentinel(["host" => $host, "port" => (int) $port]);
            if ($address = $sentinel->getMasterAddrByName("mymaster")) return $address;
        } catch (RedisException) {
            continue;
        }
    }
    throw new RedisException("no Sentinel reports a master");
}

for ($number = 0, $client = null; ; $number++, usleep(5000)) {
    try {
        if (!$client) {
            [$host, $port] = $mode == "sentinel" ? master($servers) : $servers[0];
            $client = new Redis();
            $client->connect($host, (int) $port);
        }
        $result = $task == "write" ? $client->sAdd($key, $number) : $client->blPop([$key], 2);
        if ($result === false) throw new RedisException($client->getLastError() ?? "no reply");
        printf("ok %d %d\n", $number, microtime(true) * 1000);
    } catch (RedisException $error) {
        // Error replies have no class of their own, but start with a code.
        $kind = preg_match("/^[A-Z]{3,} /", $error->getMessage()) ? "reply" : "error";
        echo "$kind {$error->getMessage()}\n";
        $client = null;
    }
}
