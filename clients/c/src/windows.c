/* ---- Windows: clock, lock, thread, names ---- */

#include <process.h>
#include <time.h>
#include <windows.h>

typedef DWORD thread_id;
typedef CONDITION_VARIABLE signal_to;

struct thread {
    HANDLE handle;
    void (*work)(void *);
    void *with;
    int runs;
};

struct hush {
    int unused;
};

static SRWLOCK mutex = SRWLOCK_INIT;

static double clock_s(void) {
    return (double)GetTickCount64() / 1000;
}

static void lock(void) {
    AcquireSRWLockExclusive(&mutex);
}

static void unlock(void) {
    ReleaseSRWLockExclusive(&mutex);
}

static int signal_open(signal_to *change) {
    InitializeConditionVariable(change);
    return 1;
}

static void await(signal_to *change, double seconds) {
    SleepConditionVariableSRW(change, &mutex, (DWORD)(seconds * 1000) + 1, 0);
}

static void tell(signal_to *change) {
    WakeAllConditionVariable(change);
}

static void signal_close(signal_to *change) {
    (void)change;
}

static unsigned __stdcall run_thread(void *it) {
    struct thread *thread = it;
    thread->work(thread->with);
    return 0;
}

static int start_thread(struct thread *thread, void (*work)(void *), void *with,
                        int calls_program) {
    (void)calls_program;
    thread->work = work, thread->with = with;
    thread->handle = (HANDLE)_beginthreadex(NULL, 0, run_thread, thread, 0, NULL);
    return thread->runs = thread->handle != NULL;
}

static void end_thread(struct thread *thread) {
    if (!thread->handle) return;
    if (!thread->runs) WaitForSingleObject(thread->handle, INFINITE);
    CloseHandle(thread->handle);
}

static thread_id this_thread(void) {
    return GetCurrentThreadId();
}

static int same_thread(thread_id one, thread_id other) {
    return one == other;
}

static long this_process(void) {
    return (long)GetCurrentProcessId();
}

static void nap(void) {
    Sleep(2);
}

static void hush_begin(struct hush *hush) {
    (void)hush;
}

static void hush_end(struct hush *hush) {
    (void)hush;
}

static int random_bytes(unsigned char *into, size_t size) {
    for (size_t i = 0; i < size; i++) {
        unsigned value;
        if (rand_s(&value)) return 0;
        into[i] = (unsigned char)value;
    }
    return 1;
}

static int keep_private(void *unused, curl_socket_t connection, curlsocktype purpose) {
    (void)unused, (void)purpose;
    SetHandleInformation((HANDLE)connection, HANDLE_FLAG_INHERIT, 0);
    return CURL_SOCKOPT_OK;
}

static void host_name(char *into, size_t size) {
    const char *name = getenv("COMPUTERNAME");
    snprintf(into, size, "%s", name ? name : "");
}
