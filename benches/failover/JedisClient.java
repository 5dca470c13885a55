// Like client.py, for Jedis.

import java.util.*;
import redis.clients.jedis.*;
import redis.clients.jedis.exceptions.*;

class JedisClient {
    public static void main(String[] args) throws InterruptedException {
        String mode = args[0], servers = args[1], task = args[2], key = args[3];
        var sentinels = new LinkedHashSet<HostAndPort>();
        for (var server : servers.split(",")) sentinels.add(HostAndPort.from(server));
        var config = DefaultJedisClientConfig.builder().build();
        UnifiedJedis client = mode.equals("sentinel")
            ? new JedisSentineled("mymaster", config, sentinels, config)
            : new JedisPooled(HostAndPort.from(servers));
        for (int number = 0; ; number++, Thread.sleep(5)) {
            try {
                if (task.equals("write")) client.sadd(key, "" + number);
                else client.blpop(2, key);
                System.out.println("ok " + number + " " + System.currentTimeMillis());
            } catch (JedisException error) {
                var kind = error instanceof JedisDataException ? "reply " : "error ";
                System.out.println(kind + error);
            }
        }
    }
}
