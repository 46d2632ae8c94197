import io.socket.client.IO;
import io.socket.client.Socket;
import java.net.URI;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** The Java client of Socket.IO notices that a node ends its WebSocket. Takes the URL of a node. */
public final class SocketIoDrain {
    private SocketIoDrain() {}

    public static void main(String[] arguments) throws InterruptedException {
        IO.Options options = IO.Options.builder().setTransports(new String[] {"websocket"}).setReconnection(false).build();
        Socket socket = IO.socket(URI.create(arguments[0]), options);
        CountDownLatch ended = new CountDownLatch(1);
        socket.on(Socket.EVENT_CONNECT, event -> System.out.println("connected"));
        socket.on(Socket.EVENT_DISCONNECT, event -> ended.countDown());
        socket.connect();
        // The timeout of its pings would end the connection after 45 s.
        System.exit(ended.await(30, TimeUnit.SECONDS) ? 0 : 1);
    }
}
