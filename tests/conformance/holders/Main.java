// holder.py in Java.

import java.io.File;
import java.io.PrintStream;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.Semaphore;
import licraft.Licraft;

public class Main {
    public static void main(String[] arguments) throws Exception {
        PrintStream out = new PrintStream(System.out, true, "UTF-8");
        String[] features = arguments[0].split("/");
        String feature = features[0], key = arguments[1].equals("any") ? Licraft.TRUST_ANY_SERVER : arguments[1];
        Licraft.Options with = new Licraft.Options()
            .count(2).waitFor(Duration.ofSeconds(Long.parseLong(arguments[2]))).version("1.5")
            .alternatives(Arrays.copyOfRange(features, 1, features.length))
            .set("app", "Zeichnung \u00e4\u20ac").onQueued(place -> out.println("queued " + place));
        with.set("license", System.getenv("HOLDER_LICENSE"));
        out.println("machine " + Licraft.machineId());
        Semaphore lost = new Semaphore(0);
        try (Licraft.Seat seat = Licraft.checkout(feature, key, with)) {
            seat.onWarning(left -> {
                out.println("warning " + left.toMillis());
                if (feature.startsWith("dialog")) new Semaphore(0).acquireUninterruptibly();
            });
            seat.onResumed(() -> out.println("resumed"));
            seat.onAsked(text -> out.println("asked " + text));
            seat.onCaExpiring(text -> out.println("ca expiring " + text));
            seat.onLost(why -> {
                out.println("lost " + why.code + " " + why.getMessage());
                lost.release();
            });
            out.println("granted " + seat.text("id") + " " + seat.text("options"));
            out.println("feature " + seat.feature());
            out.println("model " + seat.licenseModel());
            seat.paid().ifPresent(paid -> out.println("paid " + paid.count + " " + paid.feature));
            seat.idle(false);
            for (; seat.valid(); Thread.sleep(100)) {
                if (new File(arguments[3]).exists()) return;
                out.println("working " + seat.server() + " " + seat.remaining().toMillis());
            }
            lost.acquire();
            System.exit(3);
        } catch (Licraft.Failure why) {
            out.println("refused " + why.code + " " + why.getMessage());
            System.exit(2);
        }
    }
}
