package kavka.junit;

import static java.net.HttpURLConnection.HTTP_GATEWAY_TIMEOUT;
import static java.net.HttpURLConnection.HTTP_NOT_FOUND;
import static java.net.HttpURLConnection.HTTP_OK;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.math.BigDecimal;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/// The client of a broker's control API.
///
/// @param url waits until the broker is ready, and returns the API's URL
record Control(Supplier<URI> url) {
    // Building a client takes about as long as starting a broker, so both happen in the background.
    private static final CompletableFuture<HttpClient> HTTP = CompletableFuture.supplyAsync(
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).proxy(HttpClient.Builder.NO_PROXY)::build);

    /// Returns a path with each `%s` replaced by an encoded argument.
    static String path(String pattern, Object... arguments) {
        return pattern.formatted(Arrays.stream(arguments).map(Control::encode).toArray());
    }

    private static String encode(Object argument) {
        String text = argument instanceof Duration duration ? seconds(duration).toPlainString() : argument.toString();
        return URLEncoder.encode(text, UTF_8).replace("+", "%20");
    }

    static BigDecimal seconds(Duration duration) {
        return BigDecimal.valueOf(duration.toMillis(), 3);
    }

    Json get(String path) {
        return send("GET", path, Map.of());
    }

    Json post(String path) {
        return post(path, Map.of());
    }

    Json post(String path, Map<String, ?> body) {
        return send("POST", path, body);
    }

    void delete(String path) {
        send("DELETE", path, Map.of());
    }

    /// Sends a request. It has no timeout, because the broker ends its waits, and extends them under chaos.
    Json send(String method, String path, Map<String, ?> body) {
        var content = body.isEmpty() ? BodyPublishers.noBody() : BodyPublishers.ofString(new Json(body).toString());
        var response = exchange(HttpRequest.newBuilder(url.get().resolve(path)).method(method, content).build());
        Json result = Json.parse(response.body());
        if (response.statusCode() == HTTP_OK) {
            return result;
        }
        String error = result.get("error").text();
        if (response.statusCode() == HTTP_GATEWAY_TIMEOUT) {
            throw new AssertionError(error);
        }
        boolean lacksRoute = response.statusCode() == HTTP_NOT_FOUND && error.startsWith("unknown route");
        throw new KavkaException(lacksRoute ? error + ". Is Kavka older than kavka-junit?" : error);
    }

    private HttpResponse<String> exchange(HttpRequest request) {
        try {
            return HTTP.join().send(request, BodyHandlers.ofString());
        } catch (IOException error) {
            throw new KavkaException("Kavka does not respond at " + url.get(), error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new KavkaException("Interrupted while waiting for " + request, error);
        }
    }
}
