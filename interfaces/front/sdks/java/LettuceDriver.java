import io.lettuce.core.RedisClient;
import io.lettuce.core.ScanArgs;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.SetArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import java.util.List;
import java.util.stream.Stream;

final class LettuceDriver implements Driver {
    private final RedisClient client;
    private final StatefulRedisConnection<String, String> connection;

    LettuceDriver(String url) {
        client = RedisClient.create(url);
        connection = client.connect();
    }

    @Override
    public List<?> call(String verb, List<String> args) {
        String key = args.get(0);
        var db = connection.sync();
        return switch (verb) {
            case "set" -> {
                var expiry = SetArgs.Builder.ex(Long.parseLong(args.get(2)));
                yield List.of(db.set(key, args.get(1), expiry));
            }
            case "get" -> Stream.ofNullable(db.get(key)).toList();
            case "hset" -> List.of(db.hset(key, args.get(1), args.get(2)) ? 1 : 0);
            case "hgetall" -> List.copyOf(db.hgetall(key).entrySet());
            case "incr_pipelined" -> {
                var replies = args.stream().map(connection.async()::incr).toList();
                yield replies.stream().map(it -> it.toCompletableFuture().join()).toList();
            }
            case "append_watched" -> {
                try (var other = client.connect()) {
                    var own = other.sync();
                    own.watch(key);
                    String old = own.get(key);
                    if (args.size() > 2) {
                        db.set(key, args.get(2));
                    }
                    own.multi();
                    own.set(key, old + args.get(1));
                    yield List.of(own.exec().wasDiscarded() ? "aborted" : "committed");
                }
            }
            case "scan" ->
                ScanIterator.scan(db, ScanArgs.Builder.matches(args.get(0))).stream().toList();
            case "script_load" -> List.of(db.scriptLoad(args.get(0)));
            case "evalsha" -> {
                try (var other = client.connect()) {
                    var type = ScriptOutputType.INTEGER;
                    Long count = other.sync().evalsha(args.get(0), type, args.get(1));
                    yield List.of(count);
                }
            }
            default -> throw new IllegalArgumentException(verb);
        };
    }
}
