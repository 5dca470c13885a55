// Like client.py, for Lettuce. The first argument is `plain` or `MasterReplica`.

import io.lettuce.core.*;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.util.concurrent.CancellationException;

class LettuceClient {
    public static void main(String[] args) throws InterruptedException {
        String api = args[0], mode = args[1], servers = args[2], task = args[3], key = args[4];
        var uri = RedisURI.create(mode.equals("sentinel")
            ? "redis-sentinel://" + servers + "#mymaster"
            : "redis://" + servers);
        var client = api.equals("MasterReplica")
            ? MasterReplica.connect(RedisClient.create(), StringCodec.UTF8, uri).sync()
            : RedisClient.create(uri).connect().sync();
        for (int number = 0; ; number++, Thread.sleep(5)) {
            try {
                if (task.equals("write")) client.sadd(key, "" + number);
                else client.blpop(2, key);
                System.out.println("ok " + number + " " + System.currentTimeMillis());
            } catch (RedisException | CancellationException error) {
                // MasterReplica cancels the commands that wait for a former master.
                var kind = error instanceof RedisCommandExecutionException ? "reply " : "error ";
                System.out.println(kind + error);
            }
        }
    }
}
