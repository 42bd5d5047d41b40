package main

import (
	"time"

	"github.com/redis/rueidis"
)

func rueidisClient(url string) client {
	connect := func() rueidis.Client {
		options := must(rueidis.ParseURL(url))
		// Dunlin has no client-side caching.
		options.DisableCache = true
		return must(rueidis.NewClient(options))
	}
	db := connect()
	return func(verb string, args []string) (words []string) {
		key, b := args[0], db.B()
		switch verb {
		case "set":
			ttl := must(time.ParseDuration(args[2] + "s"))
			check(db.Do(ctx, b.Set().Key(key).Value(args[1]).Ex(ttl).Build()).Error())
		case "get":
			value, err := db.Do(ctx, b.Get().Key(key).Build()).ToString()
			if !rueidis.IsRedisNil(err) {
				return results(must(value, err))
			}
		case "hset":
			hset := b.Hset().Key(key).FieldValue().FieldValue(args[1], args[2]).Build()
			return results(must(db.Do(ctx, hset).AsInt64()))
		case "hgetall":
			for field, value := range must(db.Do(ctx, b.Hgetall().Key(key).Build()).AsStrMap()) {
				words = append(words, field+"="+value)
			}
		case "incr_pipelined":
			var commands rueidis.Commands
			for _, key := range args {
				commands = append(commands, b.Incr().Key(key).Build())
			}
			for _, reply := range db.DoMulti(ctx, commands...) {
				words = append(words, results(must(reply.AsInt64()))...)
			}
		case "append_watched":
			own, release := db.Dedicate()
			defer release()
			check(own.Do(ctx, b.Watch().Key(key).Build()).Error())
			old := must(own.Do(ctx, b.Get().Key(key).Build()).ToString())
			if len(args) > 2 {
				check(db.Do(ctx, b.Set().Key(key).Value(args[2]).Build()).Error())
			}
			set := b.Set().Key(key).Value(old + args[1]).Build()
			err := own.DoMulti(ctx, b.Multi().Build(), set, b.Exec().Build())[2].Error()
			if rueidis.IsRedisNil(err) {
				return results("aborted")
			}
			return results(must("committed", err))
		case "scan":
			keys := rueidis.NewScanner(func(cursor uint64) (rueidis.ScanEntry, error) {
				return db.Do(ctx, b.Scan().Cursor(cursor).Match(args[0]).Build()).AsScanEntry()
			})
			for key := range keys.Iter() {
				words = append(words, key)
			}
			check(keys.Err())
		case "script_load":
			return results(must(db.Do(ctx, b.ScriptLoad().Script(args[0]).Build()).ToString()))
		case "evalsha":
			other := connect()
			defer other.Close()
			evalsha := other.B().Evalsha().Sha1(args[0]).Numkeys(1).Key(args[1]).Build()
			return results(must(other.Do(ctx, evalsha).AsInt64()))
		default:
			panic("unknown verb " + verb)
		}
		return words
	}
}
