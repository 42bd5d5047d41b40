package main

import (
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

func goRedis(url string) client {
	connect := func() *redis.Client { return redis.NewClient(must(redis.ParseURL(url))) }
	db := connect()
	return func(verb string, args []string) (words []string) {
		key := args[0]
		switch verb {
		case "set":
			check(db.Set(ctx, key, args[1], must(time.ParseDuration(args[2]+"s"))).Err())
		case "get":
			if value, err := db.Get(ctx, key).Result(); !errors.Is(err, redis.Nil) {
				return results(must(value, err))
			}
		case "hset":
			return results(must(db.HSet(ctx, key, args[1], args[2]).Result()))
		case "hgetall":
			for field, value := range must(db.HGetAll(ctx, key).Result()) {
				words = append(words, field+"="+value)
			}
		case "incr_pipelined":
			pipeline := db.Pipeline()
			for _, key := range args {
				pipeline.Incr(ctx, key)
			}
			for _, reply := range must(pipeline.Exec(ctx)) {
				words = append(words, results(reply.(*redis.IntCmd).Val())...)
			}
		case "append_watched":
			err := db.Watch(ctx, func(tx *redis.Tx) error {
				old := must(tx.Get(ctx, key).Result())
				if len(args) > 2 {
					check(db.Set(ctx, key, args[2], 0).Err())
				}
				transaction := tx.TxPipeline()
				transaction.Set(ctx, key, old+args[1], 0)
				_, err := transaction.Exec(ctx)
				return err
			}, key)
			if errors.Is(err, redis.TxFailedErr) {
				return results("aborted")
			}
			return results(must("committed", err))
		case "scan":
			keys := db.Scan(ctx, 0, args[0], 0).Iterator()
			for keys.Next(ctx) {
				words = append(words, keys.Val())
			}
			check(keys.Err())
		case "script_load":
			return results(must(db.ScriptLoad(ctx, args[0]).Result()))
		case "evalsha":
			other := connect()
			defer other.Close()
			return results(must(other.EvalSha(ctx, args[0], args[1:]).Result()))
		default:
			panic("unknown verb " + verb)
		}
		return words
	}
}
