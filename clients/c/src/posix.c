/* ---- Linux and macOS: clock, lock, thread, names ---- */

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

/* Nanoseconds since the machine was started, also those in which it slept. */
static long long uptime_ns(void) {
    struct timespec now = {0, 0};
#if defined __linux__
    clock_gettime(CLOCK_BOOTTIME, &now);
#elif defined __APPLE__
    clock_gettime(CLOCK_MONOTONIC, &now);
#else
#error "name this system's clock that goes on while the machine sleeps"
#endif
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Seconds on a clock that nobody can set, and that goes on while the machine sleeps. A program that
   is started again from a checkpoint may find a shorter uptime. Nobody knows how long it was away,
   so this clock leaps ahead by more than any seat lasts. */
static double clock_s(void) {
    static long long latest, ahead;
    while (1) {
        /* In this order: the uptime shows no less than when another thread read it. */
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

typedef pthread_t thread_id;
typedef pthread_cond_t signal_to;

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

/* Give a child process made by fork a lock of its own: a thread that held the lock in the parent
   does not exist here, and would never open it. */
static void own_lock(void) {
    static long owner;
    long process = this_process(), found = __atomic_load_n(&owner, __ATOMIC_ACQUIRE);
    while (found != process) {
        if (found == -process) { /* another thread is doing so */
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
    own_lock();
    pthread_mutex_lock(&mutex);
}

/* Take the lock if that takes no more than some seconds: a signal's handler may have called `exit`
   on the thread that holds it. */
static int lock_within(double seconds) {
    double until = clock_s() + seconds;
    own_lock();
    while (pthread_mutex_trylock(&mutex)) {
        if (clock_s() > until) return 0;
        nap();
    }
    return 1;
}

static void unlock(void) {
    pthread_mutex_unlock(&mutex);
}

static int signal_open(signal_to *change) {
    pthread_condattr_t how;
    if (pthread_condattr_init(&how)) return 0;
#if !defined __APPLE__
    pthread_condattr_setclock(&how, CLOCK_MONOTONIC); /* a wall clock may be set back */
#endif
    int good = !pthread_cond_init(change, &how);
    pthread_condattr_destroy(&how);
    return good;
}

/* Wait until somebody tells of a change, or for some seconds. The caller has the lock. */
static void await(signal_to *change, double seconds) {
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

static void tell(signal_to *change) {
    pthread_cond_broadcast(change);
}

static void signal_close(signal_to *change) {
    pthread_cond_destroy(change);
}

static void *run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return NULL;
}

/* Start a thread. It gets no signals, for the program's own threads handle them, but those of its
   own faults. A thread that calls the program gets the same ones as the thread that starts it. */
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

/* Wait for the last steps of a thread that has done its work, and leave one alone that has not. */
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

/* TLS libraries write to broken connections, which ends a program that does not expect SIGPIPE. */
struct hush {
    sigset_t before;
    int pending;
};

static int pipe_pending(void) {
    sigset_t pending;
    return !sigpending(&pending) && sigismember(&pending, SIGPIPE) == 1;
}

static void hush_begin(struct hush *hush) {
    sigset_t pipe;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    hush->pending = pipe_pending();
    pthread_sigmask(SIG_BLOCK, &pipe, &hush->before);
}

static void hush_end(struct hush *hush) {
    sigset_t pipe;
    int number;
    sigemptyset(&pipe);
    sigaddset(&pipe, SIGPIPE);
    if (!hush->pending && pipe_pending()) sigwait(&pipe, &number);
    pthread_sigmask(SIG_SETMASK, &hush->before, NULL);
}

/* The kernel gives them without a file, which a program may have no descriptor left for. glibc has
   a function for that since 2.25, and Linux the call since 3.17. */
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

/* Do the one piece of work that a process needs once. */
static void once(void (*work)(void)) {
    static pthread_once_t done = PTHREAD_ONCE_INIT;
    pthread_once(&done, work);
}

/* Add a variable of the environment; 0 if it is empty. */
static int add_variable(struct text *text, const char *name) {
    const char *value = getenv(name);
    return value && *value ? add(text, value), 1 : 0;
}

/* Add the name of this process's user, or the home folder; 0 if the system knows no such user. */
static int add_of_account(struct text *text, int home) {
    struct passwd entry, *found = NULL;
    char room[16384];
    if (getpwuid_r(getuid(), &entry, room, sizeof room, &found) || !found) return 0;
    return add(text, home ? found->pw_dir : found->pw_name), 1;
}

static void add_account(struct text *text) {
    if (!add_of_account(text, 0)) put(text, "#", (double)getuid());
}

static void add_host(struct text *text) {
    char name[256] = "";
    add(text, gethostname(name, sizeof name - 1) ? "" : name);
}
