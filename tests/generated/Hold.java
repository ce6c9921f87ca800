// Keeps a seat, also when its server is lost, by the rules of docs/sell/http-clients.rst.
// Arguments: for how many seconds, and the URLs of the pool's servers.
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import licraft.ApiClient;
import licraft.ApiException;
import licraft.api.ClientApi;
import licraft.model.CheckinRequest;
import licraft.model.CheckoutRequest;
import licraft.model.HeartbeatRequest;

public class Hold {
    interface Call<T> { T to(ClientApi server) throws ApiException; }

    static final Deque<ClientApi> servers = new ArrayDeque<>();
    static double sent; // when the request was sent that was answered last

    /** Seconds on a clock that goes on while the machine sleeps, unlike System.nanoTime(). */
    static double clock() throws Exception {
        var uptime = Path.of("/proc/uptime");
        if (!Files.exists(uptime))
            throw new IllegalStateException("this clock needs Linux: see Clocks in docs/sell/http-clients.rst");
        return Double.parseDouble(Files.readString(uptime).split(" ")[0]);
    }

    /** Asks one server after the other; null if none can answer. */
    static <T> T ask(Call<T> call) throws Exception {
        for (int left = servers.size(); left > 0; left--) {
            sent = clock();
            try {
                return call.to(servers.getFirst());
            } catch (ApiException problem) {
                int status = problem.getCode(); // 0 if no answer came
                if (status >= 400 && status < 500 && status != 429) throw problem;
            }
            servers.addLast(servers.removeFirst());
        }
        return null;
    }

    public static void main(String[] arguments) throws Exception {
        double end = clock() + Double.parseDouble(arguments[0]);
        for (var url : List.of(arguments).subList(1, arguments.length)) {
            var connection = new ApiClient();
            connection.updateBaseUri(url);
            connection.setReadTimeout(Duration.ofSeconds(5));
            connection.setRequestInterceptor(request ->
                request.header("Authorization", "Bearer " + System.getenv("LICRAFT_TOKEN")));
            servers.add(new ClientApi(connection));
        }
        var seat = ask(server -> server.checkout(new CheckoutRequest().feature("cad")));
        if (seat == null) throw new IllegalStateException("no license server can grant");
        System.out.println("granted by " + seat.getServer());

        var tokens = List.of(seat.getToken());
        Map<String, Long> confirm = Map.of();
        double validUntil = sent + seat.getTtl(), pause = seat.getHeartbeat();
        while (clock() < end) {
            // The program works here.
            Thread.sleep((long) (1000 * Math.max(0, Math.min(pause, Math.min(validUntil, end) - clock()))));
            var request = new HeartbeatRequest().tokens(tokens).confirm(confirm);
            var answer = ask(server -> server.heartbeat(request));
            if (clock() >= validUntil) break; // whatever the answer says
            pause = 1;
            confirm = Map.of();
            if (answer == null) continue;
            var result = answer.getResults().get(0);
            System.out.println(result.getStatus());
            switch (result.getStatus()) {
                case RENEWED, ADOPTED, CONVERTED -> {
                    if (result.getToken() != null) tokens = List.of(result.getToken());
                    validUntil = sent + result.getTtl();
                    pause = seat.getHeartbeat() * result.getTtl() / seat.getTtl();
                }
                case CONFIRM -> {
                    confirm = Map.of(result.getId(), result.getDownIndex());
                    pause = 0;
                }
                case PENDING -> pause = result.getRetryAfter();
                case LOST -> throw new IllegalStateException("lost: " + result.getCode());
            }
        }
        var held = new CheckinRequest().tokens(tokens);
        ask(server -> server.checkin(held));
        System.out.println(clock() < validUntil ? "given back" : "lost: no server answered in time");
    }
}
