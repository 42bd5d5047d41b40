import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.params.ScanParams;
import redis.clients.jedis.params.SetParams;

final class JedisDriver implements Driver {
    private final URI url;
    private final RedisClient db;

    JedisDriver(String url) {
        this.url = URI.create(url);
        db = RedisClient.create(this.url);
    }

    @Override
    public List<?> call(String verb, List<String> args) {
        String key = args.get(0);
        return switch (verb) {
            case "set" -> {
                var expiry = SetParams.setParams().ex(Long.parseLong(args.get(2)));
                yield List.of(db.set(key, args.get(1), expiry));
            }
            case "get" -> Stream.ofNullable(db.get(key)).toList();
            case "hset" -> List.of(db.hset(key, args.get(1), args.get(2)));
            case "hgetall" -> List.copyOf(db.hgetAll(key).entrySet());
            case "incr_pipelined" -> {
                try (var pipeline = db.pipelined()) {
                    var replies = args.stream().map(pipeline::incr).toList();
                    pipeline.sync();
                    yield replies.stream().map(Response::get).toList();
                }
            }
            case "append_watched" -> {
                try (var own = new Jedis(url)) {
                    own.watch(key);
                    String old = own.get(key);
                    if (args.size() > 2) {
                        db.set(key, args.get(2));
                    }
                    var transaction = own.multi();
                    transaction.set(key, old + args.get(1));
                    yield List.of(transaction.exec() == null ? "aborted" : "committed");
                }
            }
            case "scan" -> {
                var keys = new ArrayList<String>();
                String cursor = ScanParams.SCAN_POINTER_START;
                do {
                    var page = db.scan(cursor, new ScanParams().match(args.get(0)));
                    keys.addAll(page.getResult());
                    cursor = page.getCursor();
                } while (!cursor.equals(ScanParams.SCAN_POINTER_START));
                yield keys;
            }
            case "script_load" -> List.of(db.scriptLoad(args.get(0)));
            case "evalsha" -> {
                try (var other = new Jedis(url)) {
                    yield List.of(other.evalsha(args.get(0), 1, args.get(1)));
                }
            }
            default -> throw new IllegalArgumentException(verb);
        };
    }
}
