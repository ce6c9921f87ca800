// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

package licraft;

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import com.sun.jna.Structure;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.IntConsumer;

/** Holds seats of a licraft pool. */
public final class Licraft {
    /** In place of the vendor's key: no proofs, so that `licraft demo` unlocks the program. */
    public static final String TRUST_ANY_SERVER = "trust any server";

    private Licraft() {}

    /** Takes one seat of a feature, without waiting. {@code key} is the text of vendor.pub. */
    public static Seat checkout(String feature, String key) throws Failure, InterruptedException {
        return checkout(feature, key, new Options());
    }

    /** Takes seats of a feature, or of several: "cad,sim=2". An interrupt ends the wait. */
    public static Seat checkout(String feature, String key, Options with) throws Failure, InterruptedException {
        Seat seat = new Seat();
        try {
            if (!TRUST_ANY_SERVER.equals(key)) C.licraft_set(seat.client, "vendor_key", String.valueOf(key));
            with.settings.forEach((name, value) -> C.licraft_set(seat.client, name, value));
            seat.seat = C.licraft_request(seat.client, feature, with.count, with.version, with.wait.toMillis(), 0);
            if (seat.seat == null) throw new OutOfMemoryError();
            Report news = new Report();
            while (C.licraft_next(seat.client, 100, news) == NOTHING || news.event == QUEUED) {
                if (Thread.interrupted()) throw new InterruptedException();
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

    /** The rest of a checkout's arguments. */
    public static final class Options {
        private int count = 1;
        private Duration wait = Duration.ZERO;
        private String version;
        private IntConsumer onQueued = place -> {};
        private final Map<String, String> settings = new LinkedHashMap<>();

        /** Seats of each feature. */
        public Options count(int count) { this.count = count; return this; }

        /** For free seats, and for a server. */
        public Options waitFor(Duration wait) { this.wait = wait.isNegative() ? Duration.ZERO : wait; return this; }

        /** Of the program. */
        public Options version(String version) { this.version = version; return this; }

        /** Called with each new place in the queue. */
        public Options onQueued(IntConsumer onQueued) { this.onQueued = onQueued; return this; }

        /** servers, token, ca_file, grace, app, user, host, project or display. */
        public Options set(String name, String value) { settings.put(name, value); return this; }
    }

    /** Seats that are held until close(). Listeners are called on other threads. */
    public static final class Seat implements AutoCloseable {
        private final Pointer client = C.licraft_new();
        private final CompletableFuture<Failure> lost = new CompletableFuture<>();
        private volatile Pointer seat;
        private volatile Consumer<Duration> onWarning = left -> {};
        private volatile Runnable onResumed = () -> {};
        private volatile Consumer<String> onAsked = text -> {};
        private Consumer<String> onCaExpiring; // guarded by caLock, as is caWarning
        private String caWarning;
        private final Object caLock = new Object();

        private Seat() {}

        /** The seat ends in so much time, unless it is resumed: save the user's work. */
        public Seat onWarning(Consumer<Duration> listener) { onWarning = listener; return this; }

        /** The warning is over. */
        public Seat onResumed(Runnable listener) { onResumed = listener; return this; }

        /** A colleague asks for the seat, which stays: show the text. */
        public Seat onAsked(Consumer<String> listener) { onAsked = listener; return this; }

        /** The CA certificate expires within 30 days: show or log the text. At most once a day. */
        public Seat onCaExpiring(Consumer<String> listener) {
            synchronized (caLock) { onCaExpiring = listener; deliverCaWarning(); }
            return this;
        }

        /** The seat is lost for good. If it is so already, the listener is called at once. */
        public Seat onLost(Consumer<Failure> listener) { lost.thenAccept(why -> tell(() -> listener.accept(why))); return this; }

        /** Whether work may go on. Waits only while a new seat is asked for, after the machine slept. */
        public boolean valid() { return C.licraft_held(seat, -1, null) != 0; }

        /** Throws the reason, unless the seat is valid. */
        public void ensure() throws Failure {
            Report now = look(-1);
            if (now.held == 0) throw new Failure(now);
        }

        /** For how long it stays valid if no server answers any more. Never waits. */
        public Duration remaining() { return Duration.ofMillis(look(0).leftMs); }

        /** The name of the server that has the seat. */
        public String server() { return Native.toString(look(0).server, "UTF-8"); }

        /** "id", "version", "expires", "options", "option.NAME", "until" or "ca_warning"; null if there is none. */
        public String text(String name) { return text(name, null); }

        /** The same for one of several features. */
        public String text(String name, String feature) {
            for (byte[] into = new byte[256]; ; into = new byte[2 * into.length]) {
                int length = C.licraft_text(seat, feature, name, into, into.length);
                if (length < into.length) return length < 0 ? null : Native.toString(into, "UTF-8");
            }
        }

        /** Says that the seat is not used for now, or is again: a site may take it back. */
        public void idle(boolean idle) { C.licraft_idle(seat, idle ? 1 : 0); }

        /** Gives the seats back, within 3 s or so. */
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
            // Warnings are told apart from this thread: one that opens a dialog must not hold up onLost.
            CompletableFuture<Void> told = CompletableFuture.completedFuture(null);
            for (Report news = new Report(); C.licraft_next(client, -1, news) != CLOSED; ) {
                Duration left = Duration.ofMillis(news.leftMs);
                if (news.event == WARNING) told = told.thenRunAsync(() -> tell(() -> onWarning.accept(left)));
                if (news.event == RESUMED) told = told.thenRunAsync(() -> tell(onResumed));
                String text = Native.toString(news.text, "UTF-8");
                if (news.event == ASKED) inBackground(() -> onAsked.accept(text));
                if (news.event == CA_EXPIRING) synchronized (caLock) { caWarning = text; deliverCaWarning(); }
                if (news.event == ENDED) lost.complete(new Failure(news));
            }
        }

        /** The warning follows the grant at once, so it is kept until the program has set a listener. */
        private void deliverCaWarning() {
            Consumer<String> listener = onCaExpiring;
            String text = caWarning;
            if (listener == null || text == null) return;
            caWarning = null;
            inBackground(() -> listener.accept(text));
        }

        /** A listener's exception is reported, and later events still come. */
        private static void tell(Runnable listener) {
            try {
                listener.run();
            } catch (RuntimeException fault) {
                Thread.currentThread().getUncaughtExceptionHandler().uncaughtException(Thread.currentThread(), fault);
            }
        }
    }

    /** Why a seat was refused or has ended. */
    public static final class Failure extends Exception {
        private static final long serialVersionUID = 1;

        /** The reason for programs; the message is for people. */
        public final Code code;

        private Failure(Report why) {
            super(Native.toString(why.text, "UTF-8"));
            code = Code.values()[why.code];
        }
    }

    /** In the order of licraft.h. */
    public enum Code {
        OK, NO_SEATS, UNKNOWN_FEATURE, NOT_LICENSED, NOT_AUTHORIZED, NOT_PROVED, INVALID, UNAVAILABLE, DENIED, LOST, FAILED
    }

    private static final int NOTHING = 0, WARNING = 3, RESUMED = 4, ENDED = 5, CLOSED = 6, QUEUED = 7, ASKED = 8,
        CA_EXPIRING = 9;

    /** licraft_report of licraft.h; public for JNA alone. */
    @Structure.FieldOrder({"size", "event", "code", "held", "tag", "leftMs", "ttlMs", "place", "days", "server", "text"})
    public static final class Report extends Structure {
        public int size = 696, event, code, held, place, days;
        public long tag, leftMs, ttlMs;
        public byte[] server = new byte[136], text = new byte[512];
    }

    interface Calls extends Library {
        Pointer licraft_new();
        int licraft_set(Pointer client, String name, String value);
        Pointer licraft_request(Pointer client, String features, int count, String version, long waitMs, long tag);
        int licraft_held(Pointer seat, long waitMs, Report report);
        int licraft_next(Pointer client, long waitMs, Report report);
        int licraft_text(Pointer seat, String feature, String name, byte[] into, int size);
        long licraft_idle(Pointer seat, int idle);
        void licraft_release(Pointer seat);
        void licraft_close(Pointer client);
    }

    private static final Calls C = load();

    /** The library of this jar, and no other of that name that the system has. */
    private static Calls load() {
        try {
            String file = Native.extractFromResourcePath("licraft", Licraft.class.getClassLoader()).getAbsolutePath();
            return Native.load(file, Calls.class, Collections.singletonMap(Library.OPTION_STRING_ENCODING, "UTF-8"));
        } catch (IOException missing) {
            throw new UncheckedIOException(missing);
        }
    }
}
