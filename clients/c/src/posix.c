/* ---- Linux and macOS: clock, locking, threads, user and host names ---- */

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <pwd.h>
#include <signal.h>
#include <unistd.h>
#if defined __linux__
#include <sys/syscall.h>
#else
#include <sys/random.h>
#endif

#define AWAY_NS (400 * 86400 * 1000000000LL)

/* Return the nanoseconds since boot, including time spent suspended. */
static long long uptime_ns(void) {
    struct timespec now = {0, 0};
#if defined __linux__
    clock_gettime(CLOCK_BOOTTIME, &now);
#elif defined __APPLE__
    clock_gettime(CLOCK_MONOTONIC, &now);
#else
#error "unsupported system: add a monotonic clock that keeps running during suspend"
#endif
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Return seconds on a monotonic clock that keeps running during suspend. A process restored from a
   checkpoint may see the uptime go backward. The elapsed time is then unknown, so this clock jumps
   ahead far enough to expire every seat. */
static double clock_s(void) {
    static long long latest, ahead;
    while (1) {
        /* Read the uptime last, so that it is at least what any other thread has recorded. */
        long long before = __atomic_load_n(&latest, __ATOMIC_SEQ_CST);
        long long shift = __atomic_load_n(&ahead, __ATOMIC_SEQ_CST);
        long long uptime = uptime_ns(), now = uptime + shift;
        if (now >= before) {
            __atomic_compare_exchange_n(&latest, &before, now, 0, __ATOMIC_SEQ_CST,
                                        __ATOMIC_SEQ_CST);
            return (double)now / 1e9;
        }
        __atomic_compare_exchange_n(&ahead, &shift, before - uptime + AWAY_NS, 0, __ATOMIC_SEQ_CST,
                                    __ATOMIC_SEQ_CST);
    }
}

/* Return whether the machine has slept since the call `passed_s` ago, which has set `awake_s`. */
static int has_slept(double passed_s, double *awake_s) {
    struct timespec now = {0, 0};
    double before_s = *awake_s;
#if defined __linux__
    clock_gettime(CLOCK_MONOTONIC_RAW, &now);
#else
    clock_gettime(CLOCK_UPTIME_RAW, &now);
#endif
    *awake_s = (double)now.tv_sec + (double)now.tv_nsec / 1e9; /* this clock stops during sleep */
    return passed_s - (*awake_s - before_s) > 1;
}

typedef pthread_t thread_id;
typedef pthread_cond_t cond_var;

struct thread {
    pthread_t handle;
    void (*work)(void *);
    void *with;
    int started, runs;
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static long this_process(void) {
    return (long)getpid();
}

static void nap(void) {
    struct timespec pause = {0, 2000000};
    nanosleep(&pause, NULL);
}

/* Reinitialize the lock in a forked child. A thread that held the lock in the parent does not exist
   in the child, so it would never release it. */
static void reset_lock_after_fork(void) {
    static long owner;
    long process = this_process(), found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
    while (found != process) {
        if (found == -process) { /* another thread is reinitializing it */
            nap();
            found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
        } else if (__atomic_compare_exchange_n(&owner, &found, -process, 0, __ATOMIC_ACQ_REL,
                                               __ATOMIC_ACQUIRE)) {
            pthread_mutex_init(&mutex, NULL);
            inherited = last_handle;
            __atomic_store_n(&owner, found = process, __ATOMIC_RELEASE);
        }
    }
}

static void lock(void) {
    reset_lock_after_fork();
    pthread_mutex_lock(&mutex);
}

/* Acquire the lock with a timeout, because a signal handler may have called `exit` on the thread
   that holds it. */
static int lock_within(double seconds) {
    double until = clock_s() + seconds;
    reset_lock_after_fork();
    while (pthread_mutex_trylock(&mutex)) {
        if (clock_s() > until) return 0;
        nap();
    }
    return 1;
}

static void unlock(void) {
    pthread_mutex_unlock(&mutex);
}

static int cond_create(cond_var *change) {
    pthread_condattr_t how;
    if (pthread_condattr_init(&how)) return 0;
#if !defined __APPLE__
    pthread_condattr_setclock(&how, CLOCK_MONOTONIC); /* the wall clock can be set back */
#endif
    int good = !pthread_cond_init(change, &how);
    pthread_condattr_destroy(&how);
    return good;
}

/* Wait on a condition variable for up to `seconds`. The caller holds the lock. */
static void cond_wait_for(cond_var *change, double seconds) {
    struct timespec until = {0, 0};
    long whole = (long)seconds, rest = (long)((seconds - (double)whole) * 1e9);
#if defined __APPLE__
    until.tv_sec = whole, until.tv_nsec = rest;
    pthread_cond_timedwait_relative_np(change, &mutex, &until);
#else
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += whole + (until.tv_nsec + rest) / 1000000000;
    until.tv_nsec = (until.tv_nsec + rest) % 1000000000;
    pthread_cond_timedwait(change, &mutex, &until);
#endif
}

static void cond_notify_all(cond_var *change) {
    pthread_cond_broadcast(change);
}

static void cond_dispose(cond_var *change) {
    pthread_cond_destroy(change);
}

static void *run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return NULL;
}

/* Start a thread. All signals except synchronous faults are blocked in it, so that the
   application's own threads handle them. A thread that runs application callbacks inherits its
   creator's signal mask instead. */
static int start_thread(struct thread *thread, void (*work)(void *), void *with,
                        int calls_program) {
    static const int own[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGABRT, SIGSYS};
    sigset_t others, before;
    thread->work = work, thread->with = with;
    sigfillset(&others);
    for (size_t i = 0; i < sizeof own / sizeof *own; i++) sigdelset(&others, own[i]);
    if (calls_program) sigemptyset(&others);
    pthread_sigmask(SIG_BLOCK, &others, &before);
    thread->started = thread->runs = !pthread_create(&thread->handle, NULL, run_thread, thread);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return thread->started;
}

/* Join a thread that has finished its work, or detach one that has not. */
static void end_thread(struct thread *thread) {
    if (!thread->started) return;
    if (thread->runs) pthread_detach(thread->handle);
    else pthread_join(thread->handle, NULL);
}

static thread_id this_thread(void) {
    return pthread_self();
}

static int same_thread(thread_id one, thread_id other) {
    return pthread_equal(one, other);
}

/* Suppresses SIGPIPE. TLS libraries write to broken connections, which would kill an application
   that does not handle the signal. */
struct sigpipe_guard {
    sigset_t before;
    int pending;
};

static int pipe_pending(void) {
    sigset_t pending;
    return !sigpending(&pending) && sigismember(&pending, SIGPIPE) == 1;
}

static void block_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    sigset_t pipe;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    sigpipe_guard->pending = pipe_pending();
    pthread_sigmask(SIG_BLOCK, &pipe, &sigpipe_guard->before);
}

static void restore_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    sigset_t pipe;
    int number;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    if (!sigpipe_guard->pending && pipe_pending()) sigwait(&pipe, &number);
    pthread_sigmask(SIG_SETMASK, &sigpipe_guard->before, NULL);
}

/* Get random bytes from the kernel. The system call is preferred because it needs no file
   descriptor. Linux has had it since 3.17, but glibc has wrapped it only since 2.25. */
static int random_bytes(unsigned char *into, size_t size) {
#if defined __linux__
#if defined SYS_getrandom
    if (syscall(SYS_getrandom, into, size, 0) == (long)size) return 1;
#endif
    int file = open("/dev/urandom", O_RDONLY | O_CLOEXEC);
    int good = file >= 0 && read(file, into, size) == (ssize_t)size;
    if (file >= 0) close(file);
    return good;
#else
    return !getentropy(into, size);
#endif
}

/* Run `work` once per process. Only one such function is supported. */
static void once(void (*work)(void)) {
    static pthread_once_t done = PTHREAD_ONCE_INIT;
    pthread_once(&done, work);
}

/* Append the value of an environment variable. Returns 0 if it is unset or empty. */
static int add_variable(struct text *text, const char *name) {
    const char *value = getenv(name);
    return value && *value ? add(text, value), 1 : 0;
}

/* Append the current user's name or home directory. Returns 0 if the user is unknown. */
static int add_passwd_field(struct text *text, int home) {
    struct passwd entry, *found = NULL;
    char room[16384];
    if (getpwuid_r(getuid(), &entry, room, sizeof room, &found) || !found) return 0;
    return add(text, home ? found->pw_dir : found->pw_name), 1;
}

static void add_account(struct text *text) {
    if (!add_passwd_field(text, 0)) add_json(text, "#", (double)getuid());
}

static void add_host(struct text *text) {
    char name[256] = "";
    add(text, gethostname(name, sizeof name - 1) ? "" : name);
}
