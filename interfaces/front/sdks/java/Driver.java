import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.List;

/** A driver for one client library, as driver.py describes it. Usage: Driver CLIENT URL. */
interface Driver {
    /** Runs a verb and returns its results. */
    List<?> call(String verb, List<String> args) throws Exception;

    static void main(String[] options) throws IOException {
        var replies = new PrintStream(System.out, true, UTF_8);
        // A library's messages must not pass for replies.
        System.setOut(System.err);
        Driver driver = switch (options[0]) {
            case "aws1" -> new Aws1Driver(options[1]);
            case "aws2" -> new Aws2Driver(options[1]);
            case "jedis" -> new JedisDriver(options[1]);
            case "lettuce" -> new LettuceDriver(options[1]);
            default -> throw new IllegalArgumentException(options[0]);
        };
        var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = lines.readLine()) != null; ) {
            replies.println(driver.answer(List.of(line.split("\t"))));
        }
        // The libraries' threads would keep the process alive.
        System.exit(0);
    }

    private String answer(List<String> words) {
        try {
            var reply = new StringBuilder("ok");
            for (Object result : call(words.get(0), words.subList(1, words.size()))) {
                reply.append('\t').append(result);
            }
            return reply.toString();
        } catch (Exception error) {
            return "error\t" + describe(error).replaceAll("\\s+", " ");
        }
    }

    default String describe(Exception error) {
        return error.toString();
    }
}
