package dunlin;

/**
 * The value that has made a condition of a transaction fail.
 *
 * @param value the value
 * @param version its version
 */
public record Current(Bytes value, String version) {}
