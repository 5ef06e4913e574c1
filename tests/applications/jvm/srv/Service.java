import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.StandardWatchEventKinds;
import java.util.ArrayList;
import java.util.concurrent.Executors;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.TimeUnit;

/** Answers a number with the count of all numbers, once a scheduled job has run, a watch has fired and a child has ended. */
public class Service {
    public static void main(String[] arguments) throws Exception {
        var ticks = new SynchronousQueue<Boolean>();
        Executors.newSingleThreadScheduledExecutor().scheduleAtFixedRate(() -> ticks.offer(true), 0, 5, TimeUnit.MILLISECONDS);
        var directory = Files.createTempDirectory("watched");
        var watcher = directory.getFileSystem().newWatchService();
        directory.register(watcher, StandardWatchEventKinds.ENTRY_CREATE);
        var numbers = new ArrayList<String>();
        try (var listener = new ServerSocket(7000)) {
            while (true) {
                try (var socket = listener.accept()) {
                    var lines = new BufferedReader(new InputStreamReader(socket.getInputStream()));
                    for (String line; (line = lines.readLine()) != null; ) {
                        ticks.take();
                        new ProcessBuilder("touch", directory.resolve(line).toString()).start().waitFor();
                        var key = watcher.take();
                        key.pollEvents().forEach(event -> numbers.add(event.context().toString()));
                        key.reset();
                        new PrintStream(socket.getOutputStream(), true).print(numbers.size() + "\n");
                    }
                }
            }
        }
    }
}
