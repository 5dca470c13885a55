// Like client.py, for go-redis.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	mode, servers, task, key := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3], os.Args[4]
	options := redis.UniversalOptions{Addrs: servers}
	if mode == "sentinel" {
		options.MasterName = "mymaster"
		// With the default of 5, the library dials a dead Sentinel for over three seconds.
		options.DialerRetries = 1
	}
	client, ctx := redis.NewUniversalClient(&options), context.Background()
	for number := 0; ; number++ {
		var err error
		if task == "write" {
			err = client.SAdd(ctx, key, number).Err()
		} else {
			err = client.BLPop(ctx, 2*time.Second, key).Err()
		}
		var reply redis.Error
		if err == nil || err == redis.Nil {
			fmt.Println("ok", number, time.Now().UnixMilli())
		} else if errors.As(err, &reply) {
			fmt.Println("reply", err)
		} else {
			fmt.Println("error", err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}
