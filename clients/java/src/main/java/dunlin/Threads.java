package dunlin;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;

/** Daemon threads, which never keep a JVM alive. */
final class Threads {
  private Threads() {}

  static Thread create(String name, Runnable task) {
    var thread = new Thread(task, name);
    thread.setDaemon(true);
    return thread;
  }

  static void start(String name, Runnable task) {
    create(name, task).start();
  }

  /** Returns a pool whose threads all end when they are idle. */
  static ThreadPoolExecutor pool(String name, int core, int max, BlockingQueue<Runnable> queue) {
    var pool = new ThreadPoolExecutor(core, max, 5, SECONDS, queue, task -> create(name, task));
    pool.allowCoreThreadTimeOut(true);
    return pool;
  }
}
