import io.socket.client.Ack;
import io.socket.client.IO;
import io.socket.client.Socket;
import java.net.URI;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** The Java client of Socket.IO sends and gets bytes over each transport. Takes the URL of a node. */
public final class SocketIoBytes {
    private SocketIoBytes() {}

    public static void main(String[] arguments) throws InterruptedException {
        byte[] bytes = new byte[256];
        Arrays.fill(bytes, (byte) 0xfe);
        for (String[] transports : new String[][] {{"polling"}, {"polling", "websocket"}, {"websocket"}}) {
            IO.Options options = IO.Options.builder()
                .setAuth(Map.of("user", "ana")).setTransports(transports).setForceNew(true).setReconnection(false).build();
            Socket socket = IO.socket(URI.create(arguments[0]), options);
            BlockingQueue<Object> got = new LinkedBlockingQueue<>();
            Ack acknowledged = answer -> got.add(answer[0]);
            socket.on("mirrored", event -> got.add(event[0]));
            socket.on("question", event -> ((Ack) event[0]).call((Object) bytes));
            socket.connect();
            socket.emit("echo", new Object[] {bytes}, acknowledged);
            socket.emit("mirror", (Object) bytes);
            socket.emit("ask", new Object[0], acknowledged);
            for (int answer = 0; answer < 3; answer++) {
                if (!Arrays.equals(bytes, (byte[]) got.poll(60, TimeUnit.SECONDS))) {
                    System.err.println("answer " + answer + " is wrong or missing by " + Arrays.toString(transports));
                    System.exit(1);
                }
            }
            socket.close();
        }
        System.exit(0);
    }
}
