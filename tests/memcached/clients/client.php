<?php
// Drives PHP's Memcached class and session handler. mod.rs describes the arguments and the input.

[, $name, $servers] = $argv;
$password = getenv('TEST_PASSWORD');

// The session handler reports a failed write only with a warning.
set_error_handler(function (int $level, string $message): void {
    $GLOBALS['warning'] = $message;
});

function equal(mixed $actual, mixed $expected): bool
{
    return $actual === $expected ?: throw new Exception('got ' . json_encode($actual));
}

class Cache
{
    private Memcached $client;

    public function __construct()
    {
        global $name, $servers, $password;
        $this->client = new Memcached();
        $this->client->setOptions([
            Memcached::OPT_BINARY_PROTOCOL => $name === 'php-binary',
            Memcached::OPT_TCP_NODELAY => true,
            Memcached::OPT_LIBKETAMA_COMPATIBLE => true,
            Memcached::OPT_REMOVE_FAILED_SERVERS => str_contains($servers, ','),
            Memcached::OPT_SERVER_FAILURE_LIMIT => 1,
            Memcached::OPT_DEAD_TIMEOUT => 60,
        ]);
        if ($password) {
            $this->client->setSaslAuthData('app', $password);
        }
        $this->client->addServers(array_map(fn ($it) => explode(':', $it), explode(',', $servers)));
    }

    public function set(string $key): bool
    {
        return $this->client->set($key, [$key], 600);
    }

    public function get(string $key): bool
    {
        return $this->client->get($key) === [$key];
    }

    public function features(): bool
    {
        $client = $this->client;
        // Each type has its own flags, and the long value is compressed.
        $values = ['int' => 7, 'float' => 1.5, 'bool' => false, 'array' => [1, [null]]];
        $values['long'] = str_repeat('x', 99999);
        equal($client->flush() && $client->setMulti($values, 600), true);
        $found = $client->getMulti([...array_keys($values), 'no'], Memcached::GET_PRESERVE_ORDER);
        equal($found, $values + ['no' => null]);
        equal([$client->add('new', 'a'), $client->add('new', 'a')], [true, false]);
        equal([$client->replace('new', 'b'), $client->replace('no', 'b')], [true, false]);
        $client->setOption(Memcached::OPT_COMPRESSION, false);
        equal($client->append('new', 'c') && $client->prepend('new', 'a'), true);
        ['value' => $value, 'cas' => $token] = $client->get('new', null, Memcached::GET_EXTENDED);
        equal([$value, $client->touch('new', 600), $client->touch('no', 600)], ['abc', true, false]);
        equal([$client->cas($token, 'new', 1), $client->cas($token, 'new', 2)], [true, false]);
        equal($client->getResultCode(), Memcached::RES_DATA_EXISTS);
        equal([$client->increment('int', 2), $client->decrement('int', 10)], [9, 0]);
        equal([$client->get('int'), $client->delete('int'), $client->get('int')], [0, true, false]);
        return equal(array_map(fn ($it) => $it['version'], $client->getStats()), $client->getVersion());
    }
}

class Sessions
{
    private int $failures = 0;

    public function __construct()
    {
        global $servers, $password;
        ini_set('session.save_handler', 'memcached');
        ini_set('session.save_path', $servers);
        // The lock of an interrupted request lasts for max_execution_time, which is unlimited here.
        ini_set('memcached.sess_lock_expire', 2);
        if ($password) {
            ini_set('memcached.sess_sasl_username', 'app');
            ini_set('memcached.sess_sasl_password', $password);
        }
    }

    private function open(string $id): bool
    {
        session_id($id);
        if (session_start()) {
            return true;
        }
        // The handler keeps using a dead server, even with memcached.sess_remove_failed_servers.
        $servers = explode(',', $GLOBALS['servers']);
        session_save_path($servers[$this->failures++ % count($servers)]);
        return false;
    }

    public function set(string $key): bool
    {
        return $this->open($key) && ($_SESSION = ['key' => $key]) && session_write_close();
    }

    public function get(string $key): bool
    {
        return $this->open($key) && session_write_close() && $_SESSION === ['key' => $key];
    }

    public function features(): bool
    {
        equal($this->set('old') && $this->get('old'), true);
        equal($this->open('old') && session_regenerate_id(true) && session_write_close(), true);
        $new = session_id();
        equal($this->get('old'), false);
        equal([$this->open($new), $_SESSION, session_destroy()], [true, ['key' => 'old'], true]);
        return equal([$this->open($new), $_SESSION, session_abort()], [true, [], true]);
    }
}

$library = $name === 'php-sessions' ? new Sessions() : new Cache();
while ([$verb, $key] = fscanf(STDIN, '%s %s')) {
    $warning = null;
    $result = $library->$verb($key);
    // A session cannot start after `echo`.
    fwrite(STDOUT, json_encode($warning ?? $result) . "\n");
}
