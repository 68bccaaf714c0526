import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;

/** Keeps one note in its volume, and reports its heap and whether it trusts the server at $PEER. */
public class Notes {
    private static final Path NOTE = Path.of("/data/note");

    public static void main(String[] arguments) throws IOException {
        HttpServer server = HttpServer.create(new InetSocketAddress(8080), 0);
        server.createContext("/", exchange -> {
            try (exchange) {
                byte[] body = answer(exchange).getBytes();
                exchange.sendResponseHeaders(200, body.length);
                exchange.getResponseBody().write(body);
            }
        });
        server.start();
    }

    private static String answer(HttpExchange exchange) throws IOException {
        if (exchange.getRequestMethod().equals("POST")) {
            Files.write(NOTE, exchange.getRequestBody().readAllBytes());
        }
        return switch (exchange.getRequestURI().getPath()) {
            case "/note" -> Files.readString(NOTE) + " by " + System.getProperty("user.name");
            case "/memory" -> String.valueOf(Runtime.getRuntime().maxMemory() >> 20);
            case "/peer" -> new String(URI.create(System.getenv("PEER")).toURL().openStream().readAllBytes());
            default -> "notes";
        };
    }
}
