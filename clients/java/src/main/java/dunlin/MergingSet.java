package dunlin;

/** Members, which merge like the fields of a {@link MergingMap}. */
public final class MergingSet extends MergingCollection {
  MergingSet(Scope scope, Bytes name) {
    super(scope, "set", name);
  }

  /** Adds a member, which can have its own TTL, and returns its version. */
  public String add(Bytes member, Option... options) {
    return view.put(member, Bytes.EMPTY, options);
  }

  /** Adds a text member. */
  public String add(String member, Option... options) {
    return add(Bytes.of(member), options);
  }

  /** Returns whether the set has a member. */
  public boolean contains(Bytes member) {
    return view.get(member).isPresent();
  }

  /** Returns whether the set has a text member. */
  public boolean contains(String member) {
    return contains(Bytes.of(member));
  }
}
