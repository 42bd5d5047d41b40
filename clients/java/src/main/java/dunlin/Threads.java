package dunlin;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.function.Consumer;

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

  /**
   * Handles all items concurrently, and waits for that. It passes an interrupt on, and keeps it.
   */
  static <T> void forEach(String name, int count, List<T> items, Consumer<T> action) {
    var queue = new ConcurrentLinkedQueue<>(items);
    Runnable work =
        () -> {
          for (T item = queue.poll(); item != null; item = queue.poll()) {
            action.accept(item);
          }
        };
    List<Thread> threads = new ArrayList<>();
    Executor executor = task -> threads.add(create(name, task));
    var tasks = new CompletableFuture<?>[Math.min(count, items.size())];
    for (int i = 0; i < tasks.length; i++) {
      tasks[i] = CompletableFuture.runAsync(work, executor);
    }
    threads.forEach(Thread::start);
    var all = CompletableFuture.allOf(tasks);
    try {
      all.get();
    } catch (InterruptedException e) {
      threads.forEach(Thread::interrupt);
      Thread.currentThread().interrupt();
      all.join();
    } catch (ExecutionException e) {
      throw new IllegalStateException(e.getCause());
    }
  }

  /** Returns a pool whose threads all end when they are idle. */
  static ThreadPoolExecutor pool(String name, int core, int max, BlockingQueue<Runnable> queue) {
    var pool = new ThreadPoolExecutor(core, max, 5, SECONDS, queue, task -> create(name, task));
    pool.allowCoreThreadTimeOut(true);
    return pool;
  }
}
