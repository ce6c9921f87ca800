/* ---- HTTP transport: WinHTTP ----
   It serves plain HTTP, and HTTPS with the system's trust store, unless a proxy is set. WinHTTP
   then checks the certificate itself before it sends anything, and none of its checks is ever
   turned off.

   WinHTTP's callback threads only record that a step of a request has completed. The session's own
   thread starts the next step. */

#include <winhttp.h>
#ifdef _MSC_VER
#pragma comment(lib, "winhttp")
#endif

struct winhttp {
    HINTERNET session;
    struct http_call *calls;
};

/* WinHTTP uses this struct until it has closed `handle`, which may be after the request ends. */
struct http_call {
    struct http_call *next;
    struct request *request;
    HINTERNET connection;
    char *body;
    char chunk[8192];
    /* The remaining members are guarded by `calls_lock`. */
    HINTERNET handle;
    int owners, resolving, arrived;
    DWORD step, result; /* the completed step (or 0), and its byte count or error code */
};

static SRWLOCK calls_lock = SRWLOCK_INIT;
static CONDITION_VARIABLE calls_changed = CONDITION_VARIABLE_INIT;

static const char *library_init(void) {
    pin_library(); /* WinHTTP may call back into the DLL at any time */
    return NULL;
}

static void unref_call(struct http_call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    int last = !--call->owners;
    ReleaseSRWLockExclusive(&calls_lock);
    if (!last) return;
    free(call->body);
    free(call);
}

static void close_call(struct http_call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    HINTERNET handle = call->handle;
    call->handle = NULL;
    ReleaseSRWLockExclusive(&calls_lock);
    if (handle) WinHttpCloseHandle(handle);
}

/* Record that a step completed. An error is never overwritten. */
static void record_step(struct http_call *call, DWORD step, DWORD result) {
    AcquireSRWLockExclusive(&calls_lock);
    if (call->step != WINHTTP_CALLBACK_STATUS_REQUEST_ERROR)
        call->step = step, call->result = result;
    WakeAllConditionVariable(&calls_changed);
    ReleaseSRWLockExclusive(&calls_lock);
}

static void CALLBACK on_winhttp_status(HINTERNET handle, DWORD_PTR context, DWORD status,
                                       void *about, DWORD size) {
    struct http_call *call = (struct http_call *)context;
    (void)handle;
    if (!call) return;
    if (status == WINHTTP_CALLBACK_STATUS_HANDLE_CLOSING) {
        unref_call(call);
    } else if (status == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        record_step(call, status, ((WINHTTP_ASYNC_RESULT *)about)->dwError);
    } else if (status & WINHTTP_CALLBACK_FLAG_ALL_COMPLETIONS) {
        record_step(call, status, size);
    } else {
        AcquireSRWLockExclusive(&calls_lock);
        call->resolving = status == WINHTTP_CALLBACK_STATUS_RESOLVING_NAME;
        call->arrived |= status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST;
        ReleaseSRWLockExclusive(&calls_lock);
    }
}

static void library_close(void *it) {
    struct winhttp *transport = it;
    if (transport->session) WinHttpCloseHandle(transport->session);
    free(transport);
}

static void *library_open(void) {
    struct winhttp *transport = calloc(1, sizeof *transport);
    if (!transport) return NULL;
    transport->session =
        WinHttpOpen(L"licraft", WINHTTP_ACCESS_TYPE_NO_PROXY, NULL, NULL, WINHTTP_FLAG_ASYNC);
    /* The client enforces its own timeouts, which are always shorter than these. */
    if (transport->session && WinHttpSetTimeouts(transport->session, 0, 120000, 120000, 120000))
        return transport;
    library_close(transport);
    return NULL;
}

/* Close the connections. The next request opens the library again. */
static void *library_disconnect(void *it) {
    library_close(it);
    return NULL;
}

static void library_cancel(void *it, struct request *request) {
    struct http_call *call = request->call;
    struct http_call **at = &((struct winhttp *)it)->calls;
    while (*at != call) at = &(*at)->next;
    *at = call->next;
    close_call(call);
    if (call->connection) WinHttpCloseHandle(call->connection);
    unref_call(call);
    request->call = NULL;
}

/* Create the WinHTTP handles for a request. */
static int open_call(struct winhttp *transport, struct http_call *call, const char *url) {
    wchar_t whole[PATH_SIZE], host[URL_SIZE];
    URL_COMPONENTS parts = {0};
    DWORD without =
        WINHTTP_DISABLE_COOKIES | WINHTTP_DISABLE_REDIRECTS | WINHTTP_DISABLE_AUTHENTICATION;
    DWORD_PTR context = (DWORD_PTR)call;
    parts.dwStructSize = sizeof parts;
    parts.lpszHostName = host, parts.dwHostNameLength = URL_SIZE, parts.dwUrlPathLength = (DWORD)-1;
    if (!WinHttpCrackUrl(wide(url, whole), 0, 0, &parts) ||
        !(call->connection = WinHttpConnect(transport->session, host, parts.nPort, 0)))
        return 0;
    HINTERNET handle = call->handle = WinHttpOpenRequest(
        call->connection, call->body ? L"POST" : L"GET", parts.lpszUrlPath, NULL, NULL, NULL,
        parts.nScheme == INTERNET_SCHEME_HTTPS ? WINHTTP_FLAG_SECURE : 0);
    if (!handle ||
        !WinHttpSetOption(handle, WINHTTP_OPTION_CONTEXT_VALUE, &context, sizeof context) ||
        WinHttpSetStatusCallback(handle, on_winhttp_status, WINHTTP_CALLBACK_FLAG_ALL_NOTIFICATIONS,
                                 0) == WINHTTP_INVALID_STATUS_CALLBACK)
        return 0;
    call->owners++;
    return WinHttpSetOption(handle, WINHTTP_OPTION_DISABLE_FEATURE, &without, sizeof without);
}

/* Start a request. `failed` is ignored, because Windows manages its own DNS cache. */
static int library_send(void *it, struct request *request, const struct client *client,
                        const char *url, const char *body, int failed) {
    struct winhttp *transport = it;
    struct http_call *call = request->call = calloc(1, sizeof *call);
    char lines[PATH_SIZE];
    wchar_t headers[PATH_SIZE];
    DWORD size = body ? (DWORD)strlen(body) : 0;
    const char *authorization = request->authorization;
    (void)client, (void)failed;
    if (!call) return 0;
    call->request = request, call->owners = 1;
    call->next = transport->calls, transport->calls = call;
    if (body && !(call->body = copy_string(body))) return library_cancel(transport, request), 0;
    snprintf(lines, sizeof lines, "Content-Type: application/json%s%s%s%s",
             request->header ? "\r\n" : "", request->header ? request->header : "",
             authorization ? "\r\n" : "", authorization ? authorization : "");
    if (!open_call(transport, call, url) ||
        !WinHttpSendRequest(call->handle, wide(lines, headers), (DWORD)-1, call->body, size, size,
                            (DWORD_PTR)call))
        record_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, GetLastError());
    return 1;
}

static void fail_call(struct http_call *call, DWORD error) {
    const char *text = "the connection has failed";
    if (error == ERROR_WINHTTP_CANNOT_CONNECT) text = "cannot connect";
    if (error == ERROR_WINHTTP_NAME_NOT_RESOLVED) text = "cannot resolve the host name";
    if (error == ERROR_WINHTTP_SECURE_FAILURE || error == ERROR_WINHTTP_SECURE_INVALID_CA ||
        error == ERROR_WINHTTP_SECURE_CHANNEL_ERROR)
        text = "TLS failed, or its certificate is not trusted: " CA_ADVICE;
    snprintf(call->request->failure, ERROR_SIZE, "%s (error %lu)", text, error);
    call->request->done = 1;
}

/* Start the step that follows the one that just completed. */
static void continue_call(struct http_call *call, HINTERNET handle, DWORD step, DWORD result) {
    struct request *request = call->request;
    DWORD status = 0, size = sizeof status;
    int read = step == WINHTTP_CALLBACK_STATUS_READ_COMPLETE;
    if (read) add_bytes(&request->response, call->chunk, result);
    if (step == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        fail_call(call, result);
    } else if (request->response.failed || request->response.size > MAX_RESPONSE) {
        fail_call(call, ERROR_NOT_ENOUGH_MEMORY);
    } else if (read && !result) {
        WinHttpQueryHeaders(handle, WINHTTP_QUERY_STATUS_CODE | WINHTTP_QUERY_FLAG_NUMBER, NULL,
                            &status, &size, NULL);
        request->status = (long)status, request->done = 1;
    } else if (step == WINHTTP_CALLBACK_STATUS_SENDREQUEST_COMPLETE
                   ? !WinHttpReceiveResponse(handle, NULL)
                   : !WinHttpReadData(handle, call->chunk, sizeof call->chunk, NULL)) {
        fail_call(call, GetLastError());
    }
}

/* Run pending transfers for up to `seconds`, or until a request completes. */
static void library_poll(void *it, double seconds) {
    double until = clock_s() + seconds;
    AcquireSRWLockExclusive(&calls_lock);
    for (;;) {
        struct http_call *call = ((struct winhttp *)it)->calls;
        while (call && (!call->step || call->request->done)) call = call->next;
        if (!call) {
            double left_s = until - clock_s();
            if (left_s <= 0) break;
            SleepConditionVariableSRW(&calls_changed, &calls_lock, (DWORD)(left_s * 1000) + 1, 0);
            continue;
        }
        HINTERNET handle = call->handle;
        DWORD step = call->step, result = call->result;
        call->step = 0;
        ReleaseSRWLockExclusive(&calls_lock);
        continue_call(call, handle, step, result);
        if (call->request->done) return;
        AcquireSRWLockExclusive(&calls_lock);
    }
    ReleaseSRWLockExclusive(&calls_lock);
}

static int is_set(const int *flag) {
    AcquireSRWLockExclusive(&calls_lock);
    int set = *flag;
    ReleaseSRWLockExclusive(&calls_lock);
    return set;
}

static int library_has_sent(const struct request *request) {
    return is_set(&((const struct http_call *)request->call)->arrived);
}

static int library_is_resolving(const struct request *request) {
    return is_set(&((const struct http_call *)request->call)->resolving);
}
