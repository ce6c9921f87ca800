/* ---- Windows: clock, locking, threads, user and host names ---- */

#ifndef WIN32_LEAN_AND_MEAN
#define WIN32_LEAN_AND_MEAN /* avoids winsock.h, which conflicts with libcurl's header */
#endif
#include <process.h>
#include <windows.h>
/* These need windows.h. */
#include <aclapi.h>
#include <sddl.h>
#ifdef _MSC_VER
#pragma comment(lib, "advapi32")
#endif

typedef DWORD thread_id;
typedef CONDITION_VARIABLE cond_var;

struct thread {
    HANDLE handle;
    void (*work)(void *);
    void *with;
    int runs;
};

struct sigpipe_guard {
    int unused;
};

static SRWLOCK mutex = SRWLOCK_INIT;

static double clock_s(void) {
    return (double)GetTickCount64() / 1000;
}

/* No clock stops in every kind of sleep, so any long pause between two calls counts as one. */
static int has_slept(double passed_s, double *awake_s) {
    (void)awake_s;
    return passed_s > 30;
}

static void lock(void) {
    AcquireSRWLockExclusive(&mutex);
}

static void unlock(void) {
    ReleaseSRWLockExclusive(&mutex);
}

static int cond_create(cond_var *change) {
    InitializeConditionVariable(change);
    return 1;
}

static void cond_wait_for(cond_var *change, double seconds) {
    SleepConditionVariableSRW(change, &mutex, (DWORD)(seconds * 1000) + 1, 0);
}

static void cond_notify_all(cond_var *change) {
    WakeAllConditionVariable(change);
}

static void cond_dispose(cond_var *change) {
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

static void block_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    (void)sigpipe_guard;
}

static void restore_sigpipe(struct sigpipe_guard *sigpipe_guard) {
    (void)sigpipe_guard;
}

static int random_bytes(unsigned char *into, size_t size) {
    for (size_t i = 0; i < size; i++) {
        unsigned value;
        if (rand_s(&value)) return 0;
        into[i] = (unsigned char)value;
    }
    return 1;
}

static void nap(void) {
    Sleep(2);
}

static BOOL CALLBACK run_once(INIT_ONCE *once, void *work, void **unused) {
    (void)once, (void)unused;
    (*(void (**)(void))work)();
    return TRUE;
}

/* Run `work` once per process. Only one such function is supported. */
static void once(void (*work)(void)) {
    static INIT_ONCE done = INIT_ONCE_STATIC_INIT;
    InitOnceExecuteOnce(&done, run_once, &work, NULL);
}

/* Convert UTF-8 to UTF-16 in a PATH_SIZE buffer. The result is empty if it does not fit. */
static wchar_t *wide(const char *text, wchar_t *into) {
    if (!MultiByteToWideChar(CP_UTF8, 0, text, -1, into, PATH_SIZE)) *into = 0;
    return into;
}

static void add_wide(struct text *text, const wchar_t *more) {
    int size = WideCharToMultiByte(CP_UTF8, 0, more, -1, NULL, 0, NULL, NULL);
    char *bytes = size > 0 ? malloc((size_t)size) : NULL;
    int good = bytes && WideCharToMultiByte(CP_UTF8, 0, more, -1, bytes, size, NULL, NULL);
    add(text, good ? bytes : "");
    free(bytes);
}

/* Append the value of an environment variable. Returns 0 if it is unset or empty. */
static int add_variable(struct text *text, const char *name) {
    wchar_t named[PATH_SIZE];
    DWORD size = GetEnvironmentVariableW(wide(name, named), NULL, 0);
    wchar_t *value = size ? malloc(size * sizeof *value) : NULL;
    DWORD length = value ? GetEnvironmentVariableW(named, value, size) : 0;
    int is_set = length && length < size;
    if (is_set) add_wide(text, value);
    free(value);
    return is_set;
}

static void add_account(struct text *text) {
    wchar_t name[257];
    DWORD size = sizeof name / sizeof *name;
    add_wide(text, GetUserNameW(name, &size) ? name : L"");
}

static void add_host(struct text *text) {
    wchar_t name[257];
    DWORD size = sizeof name / sizeof *name;
    add_wide(text, GetComputerNameExW(ComputerNamePhysicalDnsHostname, name, &size) ? name : L"");
}
