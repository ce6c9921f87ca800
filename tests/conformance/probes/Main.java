// Runs one action of test_package_features.py in Java. Arguments: ACTION FEATURE KEY [EDITION].

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import licraft.Licraft;

public class Main {
    public static void main(String[] arguments) throws Throwable {
        Licraft.Options with = new Licraft.Options();
        if (arguments.length > 3) with.licenseOption("edition", arguments[3]);
        try {
            run(arguments[0], arguments[1], arguments[2], with);
        } catch (Licraft.Failure why) {
            System.out.println("refused " + why.code);
        }
    }

    static void run(String action, String feature, String key, Licraft.Options with) throws Throwable {
        if (action.equals("take")) {
            System.out.println("taken " + Licraft.takeOffline(feature, key, Duration.ofHours(2), with).toMillis());
        } else if (action.equals("return")) {
            Licraft.returnOffline(feature, with);
            System.out.println("returned");
        } else if (action.equals("activate")) {
            Licraft.activate(feature, key, System.getenv("PASTED"), System.getenv("SERVICE"), with);
            System.out.println("activated");
        } else if (action.equals("deactivate")) {
            Licraft.deactivate(feature, with);
            System.out.println("deactivated");
        } else if (action.equals("cancel")) {
            Semaphore queued = new Semaphore(0);
            with.waitFor(Duration.ofHours(1)).onQueued(place -> queued.release());
            CompletableFuture<Licraft.Seat> future = Licraft.checkoutAsync(feature, key, with);
            queued.acquire();
            if (future.cancel(false)) System.out.println("canceled");
            System.in.read();
        } else {
            try (Licraft.Seat seat = Licraft.checkoutAsync(feature, key, with).get()) {
                seat.onWarning(left -> {
                    System.out.println("first listener");
                    throw new IllegalStateException("this must not affect the second listener");
                });
                seat.onWarning(left -> System.out.println("second listener"));
                System.out.println("granted " + seat.text("option.edition"));
                System.in.read();
            } catch (ExecutionException failed) {
                throw failed.getCause();
            }
        }
    }
}
