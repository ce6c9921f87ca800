// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

package licraft;

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import com.sun.jna.Structure;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.IntConsumer;

/** Client for the licraft floating-license server: checks out seats and keeps them renewed. */
public final class Licraft {
    /**
     * Pass this as the vendor key to skip license verification. Any server, even `licraft demo`, can then
     * unlock the application.
     */
    public static final String TRUST_ANY_SERVER = "trust any server";

    private Licraft() {}

    /** Checks out one seat of a feature, without queuing. {@code key} is the contents of vendor.pub. */
    public static Seat checkout(String feature, String key) throws Failure, InterruptedException {
        return checkout(feature, key, new Options());
    }

    /**
     * Checks out seats of one feature, or of several ("cad,sim=2"). Interrupting the thread cancels the wait.
     */
    public static Seat checkout(String feature, String key, Options with) throws Failure, InterruptedException {
        return acquire(feature, key, with, Thread::interrupted);
    }

    /**
     * Like {@link #checkout(String, String, Options)}, but returns immediately. If the checkout fails, the future
     * completes with a {@link Failure}. Canceling the future cancels the wait.
     */
    public static CompletableFuture<Seat> checkoutAsync(String feature, String key, Options with) {
        Options snapshot = with.copy();
        CompletableFuture<Seat> future = new CompletableFuture<>();
        inBackground(() -> {
            try {
                Seat seat = acquire(feature, key, snapshot, future::isDone);
                if (!future.complete(seat)) seat.close();
            } catch (Throwable any) {
                future.completeExceptionally(any);
            }
        });
        return future;
    }

    /**
     * Checks out seats of one feature for offline use on this machine, and returns the time until they expire. A
     * zero {@code duration} selects the pool's default. {@code checkout} then needs no server.
     */
    public static Duration takeOffline(String feature, String key, Duration duration, Options with) throws Failure {
        String lines = with.optionLines();
        long seconds = duration.getSeconds();
        if (seconds == 0 && !duration.isZero())
            throw new Failure(Code.INVALID, "the duration must be 0 or at least one second");
        Pointer client = with.open(key);
        try {
            Report result = new Report();
            if (C.licraft_offline_take(client, feature, with.count, with.version, lines, seconds, result) != 0)
                throw new Failure(result);
            return Duration.ofMillis(result.leftMs);
        } finally {
            C.licraft_close(client);
        }
    }

    /**
     * Returns this machine's offline seats of a feature to the pool. It fails if there are none, or if a program is
     * using them. Of the options, only the settings apply.
     */
    public static void returnOffline(String feature, Options with) throws Failure {
        Pointer client = with.open(TRUST_ANY_SERVER);
        try {
            Report result = new Report();
            if (C.licraft_offline_return(client, feature, result) != 0) throw new Failure(result);
        } finally {
            C.licraft_close(client);
        }
    }

    /**
     * Activates this machine with a key that the user has pasted, at the vendor's service at {@code url}.
     * {@code checkout} then needs no server. Of the options, only the settings apply.
     */
    public static void activate(String feature, String key, String activationKey, String url, Options with)
            throws Failure {
        Pointer client = with.open(key);
        try {
            Report result = new Report();
            if (C.licraft_activate(client, feature, activationKey, url, result) != 0) throw new Failure(result);
        } finally {
            C.licraft_close(client);
        }
    }

    /** Releases this machine, so that its activation key works on another one. */
    public static void deactivate(String feature, Options with) throws Failure {
        Pointer client = with.open(TRUST_ANY_SERVER);
        try {
            Report result = new Report();
            if (C.licraft_deactivate(client, feature, result) != 0) throw new Failure(result);
        } finally {
            C.licraft_close(client);
        }
    }

    /** Returns this machine's ID, which the vendor needs to issue a node-locked license. */
    public static String machineId() {
        byte[] id = new byte[MACHINE_ID_SIZE];
        C.licraft_machine_id(id, id.length);
        return Native.toString(id, "UTF-8");
    }

    private static Seat acquire(String feature, String key, Options with, BooleanSupplier canceled)
            throws Failure, InterruptedException {
        String lines = with.optionLines();
        Seat seat = new Seat(with.open(key));
        try {
            long waitMs = with.wait.toMillis();
            seat.seat = C.licraft_request_any(
                seat.client, feature, with.alternatives, with.count, with.version, lines, waitMs, 0);
            if (seat.seat == null) throw new OutOfMemoryError();
            Report news = new Report();
            while (C.licraft_next(seat.client, 100, news) == NOTHING || news.event == QUEUED) {
                if (canceled.getAsBoolean()) throw new InterruptedException();
                if (news.event == QUEUED && news.place > 0) with.onQueued.accept(news.place);
            }
            if (news.code != 0) throw new Failure(news);
            inBackground(seat::listen);
            return seat;
        } catch (Throwable any) {
            seat.close();
            throw any;
        }
    }

    private static void inBackground(Runnable work) {
        Thread thread = new Thread(work, "licraft");
        thread.setDaemon(true);
        thread.start();
    }

    /** The name of the jar or main class that the JVM was started with, or null if it is unknown. */
    private static String programName() {
        String command = System.getProperty("sun.java.command"), classPath = System.getProperty("java.class.path", "");
        if (command == null) return null;
        // With `java -jar`, the class path is the jar, whose path may contain spaces.
        if (classPath.endsWith(".jar") && command.startsWith(classPath)) return new File(classPath).getName();
        String mainClass = command.split(" ", 2)[0];
        return mainClass.substring(mainClass.lastIndexOf('.') + 1);
    }

    /** Optional arguments for a checkout. */
    public static final class Options {
        private int count = 1;
        private Duration wait = Duration.ZERO;
        private String version;
        private String alternatives; // separated by commas
        private IntConsumer onQueued = place -> {};
        private final Map<String, String> settings = new LinkedHashMap<>();
        private final Map<String, String> licenseOptions = new LinkedHashMap<>();

        /** The number of seats per feature. */
        public Options count(int count) { this.count = count; return this; }

        /** How long to wait for free seats or a reachable server. */
        public Options waitFor(Duration wait) { this.wait = wait.isNegative() ? Duration.ZERO : wait; return this; }

        /** The application's version. */
        public Options version(String version) { this.version = version; return this; }

        /** Called whenever the queue position changes. */
        public Options onQueued(IntConsumer onQueued) { this.onQueued = onQueued; return this; }

        /**
         * Sets a client setting: servers, token, ca_file, proxy, grace, app, user, host, project, display, or license
         * (a node-locked or trial license, as text or a path).
         */
        public Options set(String name, String value) { settings.put(name, value); return this; }

        /** Accept only seats whose license code has this option, such as "edition" with the value "pro". */
        public Options licenseOption(String name, String value) {
            licenseOptions.put(Objects.requireNonNull(name, "name"), Objects.requireNonNull(value, "value"));
            return this;
        }

        /** Further features that a checkout accepts, in order of preference. See {@link Seat#feature}. */
        public Options alternatives(String... features) {
            for (String feature : features) Objects.requireNonNull(feature, "feature");
            alternatives = String.join(",", features);
            return this;
        }

        private Options copy() {
            Options copy = new Options().count(count).waitFor(wait).version(version).onQueued(onQueued);
            copy.alternatives = alternatives;
            copy.settings.putAll(settings);
            copy.licenseOptions.putAll(licenseOptions);
            return copy;
        }

        /** Creates a client, which the caller must close. */
        private Pointer open(String key) {
            Pointer client = C.licraft_new();
            if (client == null) throw new OutOfMemoryError();
            if (!TRUST_ANY_SERVER.equals(key)) C.licraft_set(client, "vendor_key", String.valueOf(key));
            if (System.getenv().getOrDefault("LICRAFT_APP", "").isEmpty()) C.licraft_set(client, "app", programName());
            settings.forEach((name, value) -> C.licraft_set(client, name, value));
            return client;
        }

        /** Returns the license options as the lines that the C library expects. */
        private String optionLines() throws Failure {
            StringJoiner lines = new StringJoiner("\n");
            for (Map.Entry<String, String> option : licenseOptions.entrySet()) {
                String line = option.getKey() + "=" + option.getValue();
                if (option.getKey().contains("=") || line.contains("\n") || line.contains("\0"))
                    throw new Failure(Code.INVALID, "a license option cannot contain a newline or NUL, or `=` in its name");
                lines.add(line);
            }
            return licenseOptions.isEmpty() ? null : lines.toString();
        }
    }

    /** Checked-out seats, held until close(). An event can have several listeners, which run on other threads. */
    public static final class Seat implements AutoCloseable {
        private final Pointer client;
        private final CompletableFuture<Failure> lost = new CompletableFuture<>();
        private volatile Pointer seat;
        private final Listeners<Duration> onWarning = new Listeners<>();
        private final Listeners<Void> onResumed = new Listeners<>();
        private final Listeners<String> onAsked = new Listeners<>();
        private final Listeners<String> onCaExpiring = new Listeners<>();
        private String caWarning; // guarded by onCaExpiring

        private Seat(Pointer client) { this.client = client; }

        /** The seat expires after the given time unless it is renewed. Save the user's work. */
        public Seat onWarning(Consumer<Duration> listener) { onWarning.add(listener); return this; }

        /** The previous warning no longer applies. */
        public Seat onResumed(Runnable listener) {
            if (listener != null) onResumed.add(nothing -> listener.run());
            return this;
        }

        /** Another user is asking for the seat, which remains valid. Show the text to the user. */
        public Seat onAsked(Consumer<String> listener) { onAsked.add(listener); return this; }

        /** The CA certificate expires within 30 days: show or log the text. Reported at most once a day. */
        public Seat onCaExpiring(Consumer<String> listener) {
            synchronized (onCaExpiring) {
                onCaExpiring.add(listener);
                // The warning arrives right after the grant, usually before the listener is added.
                String text = caWarning;
                if (listener != null && text != null) inBackground(() -> listener.accept(text));
            }
            return this;
        }

        /** The seat was lost permanently. A listener added after the loss is called immediately. */
        public Seat onLost(Consumer<Failure> listener) { lost.thenAccept(why -> tell(() -> listener.accept(why))); return this; }

        /**
         * Returns whether the seat is valid. Blocks only while the seat is being reacquired after the machine
         * was suspended.
         */
        public boolean valid() { return C.licraft_held(seat, -1, null) != 0; }

        /** Throws a Failure with the reason if the seat is not valid. */
        public void ensure() throws Failure {
            Report now = look(-1);
            if (now.held == 0) throw new Failure(now);
        }

        /** How long the seat stays valid if it cannot be renewed. Never blocks. */
        public Duration remaining() { return Duration.ofMillis(look(0).leftMs); }

        /** The name of the server that holds the checkout. */
        public String server() { return Native.toString(look(0).server, "UTF-8"); }

        /** The feature that was granted, which may be one of the alternatives. It is null after close(). */
        public String feature() { return text("feature"); }

        /** Where the seat comes from: "trial", "node-locked", "offline" or "pool". It is null after close(). */
        public String licenseModel() { return text("model"); }

        /** The units that the seat has cost. Empty if it was not paid with another feature. */
        public Optional<FeatureCount> paid() { return paid(null); }

        /** The units that one feature of a multi-feature checkout has cost. */
        public Optional<FeatureCount> paid(String feature) {
            byte[] name = new byte[FEATURE_SIZE];
            int units = C.licraft_paid(seat, feature, name, name.length);
            return units < 0 ? Optional.empty() : Optional.of(new FeatureCount(Native.toString(name, "UTF-8"), units));
        }

        /**
         * Returns a property of the seat, or null if it is not set: "id", "version", "expires", "options",
         * "option.NAME", "until", "ca_warning" or "renewal_problem".
         */
        public String text(String name) { return text(name, null); }

        /** Returns a property for one feature of a multi-feature checkout. */
        public String text(String name, String feature) {
            for (byte[] into = new byte[256]; ; into = new byte[2 * into.length]) {
                int length = C.licraft_text(seat, feature, name, into, into.length);
                if (length < into.length) return length < 0 ? null : Native.toString(into, "UTF-8");
            }
        }

        /** Marks the seat as idle or as in use again. The pool may reclaim idle seats. */
        public void idle(boolean idle) { C.licraft_idle(seat, idle ? 1 : 0); }

        /** Checks in the seats, within about 3 s. */
        @Override
        public void close() {
            C.licraft_release(seat);
            C.licraft_close(client);
        }

        private Report look(long waitMs) {
            Report now = new Report();
            C.licraft_held(seat, waitMs, now);
            return now;
        }

        private void listen() {
            // Deliver warnings on another thread, so that a handler that opens a dialog cannot delay onLost.
            CompletableFuture<Void> told = CompletableFuture.completedFuture(null);
            for (Report news = new Report(); C.licraft_next(client, -1, news) != CLOSED; ) {
                Duration left = Duration.ofMillis(news.leftMs);
                if (news.event == WARNING) told = told.thenRunAsync(() -> onWarning.delivery(left).run());
                if (news.event == RESUMED) told = told.thenRunAsync(() -> onResumed.delivery(null).run());
                String text = Native.toString(news.text, "UTF-8");
                if (news.event == ASKED) inBackground(onAsked.delivery(text));
                if (news.event == CA_EXPIRING) synchronized (onCaExpiring) {
                    caWarning = text;
                    inBackground(onCaExpiring.delivery(text));
                }
                if (news.event == ENDED) lost.complete(new Failure(news));
            }
        }
    }

    /** A number of units of a counted feature. */
    public static final class FeatureCount {
        /** The counted feature. */
        public final String feature;

        /** The number of units, which may be 0. */
        public final int count;

        private FeatureCount(String feature, int count) {
            this.feature = feature;
            this.count = count;
        }

        /** Returns a text such as "25 units". */
        @Override
        public String toString() { return count + " " + feature; }
    }

    /** The listeners of one event. */
    private static final class Listeners<T> {
        private final List<Consumer<T>> listeners = new CopyOnWriteArrayList<>();

        void add(Consumer<T> listener) { if (listener != null) listeners.add(listener); }

        /** Returns a task that calls the current listeners, in the order in which they were added. */
        Runnable delivery(T value) {
            List<Consumer<T>> current = new ArrayList<>(listeners);
            return () -> current.forEach(listener -> tell(() -> listener.accept(value)));
        }
    }

    /** Runs a listener and reports any exception, so that other listeners and later events are unaffected. */
    private static void tell(Runnable listener) {
        try {
            listener.run();
        } catch (RuntimeException fault) {
            Thread.currentThread().getUncaughtExceptionHandler().uncaughtException(Thread.currentThread(), fault);
        }
    }

    /** The reason that a checkout failed or a seat was lost. */
    public static final class Failure extends Exception {
        private static final long serialVersionUID = 1;

        /** The machine-readable error code. getMessage() has the text for users. */
        public final Code code;

        private Failure(Report why) { this(Code.values()[why.code], Native.toString(why.text, "UTF-8")); }

        private Failure(Code code, String message) {
            super(message);
            this.code = code;
        }
    }

    /** The result codes, in the same order as in licraft.h. */
    public enum Code {
        OK, NO_SEATS, UNKNOWN_FEATURE, NOT_LICENSED, NOT_AUTHORIZED, NOT_PROVED, INVALID, UNAVAILABLE, DENIED, LOST, FAILED
    }

    private static final int NOTHING = 0, WARNING = 3, RESUMED = 4, ENDED = 5, CLOSED = 6, QUEUED = 7, ASKED = 8,
        CA_EXPIRING = 9;
    private static final int FEATURE_SIZE = 513, MACHINE_ID_SIZE = 88;

    /** Mirrors licraft_report in licraft.h. It is public only because JNA requires that. */
    @Structure.FieldOrder({"size", "event", "code", "held", "tag", "leftMs", "ttlMs", "place", "days", "server", "text"})
    public static final class Report extends Structure {
        public int size = 696, event, code, held, place, days;
        public long tag, leftMs, ttlMs;
        public byte[] server = new byte[136], text = new byte[512];
    }

    interface Calls extends Library {
        Pointer licraft_new();
        int licraft_set(Pointer client, String name, String value);
        Pointer licraft_request_any(
            Pointer client, String features, String alternatives, int count, String version, String options,
            long waitMs, long tag);
        int licraft_offline_take(
            Pointer client, String feature, int count, String version, String options, long seconds, Report report);
        int licraft_offline_return(Pointer client, String feature, Report report);
        int licraft_activate(Pointer client, String feature, String key, String url, Report report);
        int licraft_deactivate(Pointer client, String feature, Report report);
        int licraft_held(Pointer seat, long waitMs, Report report);
        int licraft_next(Pointer client, long waitMs, Report report);
        int licraft_text(Pointer seat, String feature, String name, byte[] into, int size);
        int licraft_paid(Pointer seat, String feature, byte[] into, int size);
        int licraft_machine_id(byte[] into, int size);
        long licraft_idle(Pointer seat, int idle);
        void licraft_release(Pointer seat);
        void licraft_close(Pointer client);
    }

    private static final Calls C = load();

    /** Loads the native library bundled in this jar, never a system library of the same name. */
    private static Calls load() {
        try {
            String file = Native.extractFromResourcePath("licraft", Licraft.class.getClassLoader()).getAbsolutePath();
            return Native.load(file, Calls.class, Collections.singletonMap(Library.OPTION_STRING_ENCODING, "UTF-8"));
        } catch (IOException missing) {
            throw new UncheckedIOException(missing);
        }
    }
}
