// Like client.py, for StackExchange.Redis. It only writes: the library has no blocking commands.

using StackExchange.Redis;

var (mode, servers, key) = (args[0], args[1], args[3]);
var options = ConfigurationOptions.Parse(servers);
if (mode == "sentinel")
{
    options.ServiceName = "mymaster";
    // The library blocks pool threads during a failover, and the pool grows slowly.
    ThreadPool.SetMinThreads(32, 32);
    // By default, a command waits for five seconds in the backlog of the dead master or Sentinel.
    options.BacklogPolicy = BacklogPolicy.FailFast;
    // By default, the library connects to a restarted node only after several seconds.
    options.ReconnectRetryPolicy = new LinearRetry(200);
    options.HeartbeatInterval = TimeSpan.FromMilliseconds(200);
}
var client = ConnectionMultiplexer.Connect(options).GetDatabase();
for (var number = 0; ; number++, Thread.Sleep(5))
{
    try
    {
        client.SetAdd(key, number);
        Console.WriteLine($"ok {number} {DateTimeOffset.UtcNow.ToUnixTimeMilliseconds()}");
    }
    catch (Exception error)
    {
        Console.WriteLine($"{(error is RedisServerException ? "reply" : "error")} {error.Message}");
    }
}
