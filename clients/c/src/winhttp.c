/* ---- HTTP by WinHTTP ----

   WinHTTP's own threads only note that a step of a call has ended. The thread of the line begins
   the next step. */

#include <stddef.h>
#include <wincrypt.h>
#include <winhttp.h>
#ifdef _MSC_VER
#pragma comment(lib, "crypt32")
#pragma comment(lib, "winhttp")
#endif

struct wires {
    HINTERNET session;
    struct call *calls;
};

/* WinHTTP uses this memory until it has closed `handle`, which may be after the request's end. */
struct call {
    struct call *next;
    struct request *request;
    HINTERNET connection;
    char *body, *authorities;
    char chunk[8192];
    /* Under `calls_lock`. */
    HINTERNET handle;
    int owners, resolving, arrived;
    DWORD step, result; /* the step that has ended, or 0; its bytes or its error */
};

static SRWLOCK calls_lock = SRWLOCK_INIT;
static CONDITION_VARIABLE calls_changed = CONDITION_VARIABLE_INIT;

/* Whether this machine can send requests. A DLL stays loaded from now on: WinHTTP may call it. */
static int wires_begin(licraft_error *error) {
    HMODULE own;
    (void)error;
    GetModuleHandleExW(GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_PIN,
                       (const wchar_t *)(void *)&calls_lock, &own);
    return LICRAFT_OK;
}

/* The certificates of a PEM text; NULL if there are none. */
static HCERTSTORE store_of(const char *text) {
    static const char begin[] = "-----BEGIN CERTIFICATE-----";
    HCERTSTORE store = CertOpenStore(CERT_STORE_PROV_MEMORY, 0, 0, 0, NULL);
    unsigned char bytes[16384];
    int count = 0;
    while (store && (text = strstr(text, begin))) {
        text += sizeof begin - 1;
        long size = base64(text, strcspn(text, "-"), bytes, sizeof bytes);
        count +=
            size > 0 && CertAddEncodedCertificateToStore(store, X509_ASN_ENCODING, bytes,
                                                         (DWORD)size, CERT_STORE_ADD_ALWAYS, NULL);
    }
    if (store && !count) CertCloseStore(store, 0);
    return count ? store : NULL;
}

/* Whether `ca_file` can be used. */
static int wires_trust(struct client *client) {
    struct text text = {0};
    HCERTSTORE store = read_file(client->given[CA_FILE], &text) ? store_of(text.data) : NULL;
    client->authorities = text.data;
    return store && CertCloseStore(store, 0);
}

/* Add the PEM text of the trusted CAs, as it was when the client started. */
static void wires_read_cas(const struct client *client, struct text *pem) {
    add(pem, client->authorities);
}

static void copy_certificate(HINTERNET handle, struct text *into) {
    const CERT_CONTEXT *shown = NULL;
    DWORD size = sizeof shown;
    if (!WinHttpQueryOption(handle, WINHTTP_OPTION_SERVER_CERT_CONTEXT, (void *)&shown, &size))
        return;
    add_bytes(into, (const char *)shown->pbCertEncoded, shown->cbCertEncoded);
    CertFreeCertificateContext(shown);
}

/* Whether one of the authorities vouches for the server of a request. WinHTTP checks its name. */
static int is_trusted(HINTERNET handle, const char *authorities) {
    CERT_CHAIN_ENGINE_CONFIG only = {0};
    CERT_CHAIN_PARA wanted = {0};
    HCERTCHAINENGINE engine = NULL;
    const CERT_CONTEXT *shown = NULL;
    const CERT_CHAIN_CONTEXT *chain = NULL;
    char for_servers[] = szOID_PKIX_KP_SERVER_AUTH, *usage = for_servers;
    DWORD size = sizeof shown;
    /* Its size in Windows 7: a system refuses a greater one than it knows. */
    only.cbSize = offsetof(CERT_CHAIN_ENGINE_CONFIG, hExclusiveTrustedPeople) + sizeof(HCERTSTORE);
    wanted.cbSize = sizeof wanted;
    wanted.RequestedUsage.Usage.cUsageIdentifier = 1;
    wanted.RequestedUsage.Usage.rgpszUsageIdentifier = &usage;
    int good =
        (only.hExclusiveRoot = store_of(authorities)) != NULL &&
        WinHttpQueryOption(handle, WINHTTP_OPTION_SERVER_CERT_CONTEXT, (void *)&shown, &size) &&
        CertCreateCertificateChainEngine(&only, &engine) &&
        CertGetCertificateChain(engine, shown, NULL, shown->hCertStore, &wanted,
                                CERT_CHAIN_CACHE_ONLY_URL_RETRIEVAL, NULL, &chain) &&
        chain->TrustStatus.dwErrorStatus == CERT_TRUST_NO_ERROR;
    if (chain) CertFreeCertificateChain(chain);
    if (engine) CertFreeCertificateChainEngine(engine);
    if (shown) CertFreeCertificateContext(shown);
    if (only.hExclusiveRoot) CertCloseStore(only.hExclusiveRoot, 0);
    return good;
}

static void disown_call(struct call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    int last = !--call->owners;
    ReleaseSRWLockExclusive(&calls_lock);
    if (!last) return;
    free(call->body);
    free(call->authorities);
    free(call);
}

static void close_call(struct call *call) {
    AcquireSRWLockExclusive(&calls_lock);
    HINTERNET handle = call->handle;
    call->handle = NULL;
    ReleaseSRWLockExclusive(&calls_lock);
    if (handle) WinHttpCloseHandle(handle);
}

/* Note the end of a step. An error is the last one. */
static void note_step(struct call *call, DWORD step, DWORD result) {
    AcquireSRWLockExclusive(&calls_lock);
    if (call->step != WINHTTP_CALLBACK_STATUS_REQUEST_ERROR)
        call->step = step, call->result = result;
    WakeAllConditionVariable(&calls_changed);
    ReleaseSRWLockExclusive(&calls_lock);
}

static void CALLBACK hear(HINTERNET handle, DWORD_PTR context, DWORD status, void *about,
                          DWORD size) {
    struct call *call = (struct call *)context;
    if (!call) return;
    if (status == WINHTTP_CALLBACK_STATUS_HANDLE_CLOSING) {
        disown_call(call);
    } else if (status == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        note_step(call, status, ((WINHTTP_ASYNC_RESULT *)about)->dwError);
    } else if (status & WINHTTP_CALLBACK_FLAG_ALL_COMPLETIONS) {
        note_step(call, status, size);
    } else if (status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST && call->authorities &&
               !is_trusted(handle, call->authorities)) {
        /* Nothing has been sent yet, and closing ends the request: .NET's WinHttpHandler checks
           certificates in this way. Wine sends the request all the same. */
        note_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, ERROR_WINHTTP_SECURE_FAILURE);
        close_call(call);
    } else {
        AcquireSRWLockExclusive(&calls_lock);
        call->resolving = status == WINHTTP_CALLBACK_STATUS_RESOLVING_NAME;
        call->arrived |= status == WINHTTP_CALLBACK_STATUS_SENDING_REQUEST;
        ReleaseSRWLockExclusive(&calls_lock);
    }
}

static void wires_close(void *it) {
    struct wires *wires = it;
    if (wires->session) WinHttpCloseHandle(wires->session);
    free(wires);
}

static void *wires_open(void) {
    struct wires *wires = calloc(1, sizeof *wires);
    if (!wires) return NULL;
    wires->session =
        WinHttpOpen(L"licraft", WINHTTP_ACCESS_TYPE_NO_PROXY, NULL, NULL, WINHTTP_FLAG_ASYNC);
    /* The client gives requests up itself, and lets none wait for so long. */
    if (wires->session && WinHttpSetTimeouts(wires->session, 0, 120000, 120000, 120000))
        return wires;
    wires_close(wires);
    return NULL;
}

static void wires_drop(void *it, struct request *request) {
    struct call *call = request->call;
    if (!call) return;
    struct call **at = &((struct wires *)it)->calls;
    while (*at != call) at = &(*at)->next;
    *at = call->next;
    close_call(call);
    if (call->connection) WinHttpCloseHandle(call->connection);
    disown_call(call);
    request->call = NULL;
}

/* Make the handles of a call. */
static int open_call(struct wires *wires, struct call *call, const char *url) {
    wchar_t whole[PATH_SIZE], host[URL_SIZE];
    URL_COMPONENTS parts = {0};
    DWORD without =
        WINHTTP_DISABLE_COOKIES | WINHTTP_DISABLE_REDIRECTS | WINHTTP_DISABLE_AUTHENTICATION;
    DWORD own_check = SECURITY_FLAG_IGNORE_UNKNOWN_CA;
    DWORD_PTR context = (DWORD_PTR)call;
    parts.dwStructSize = sizeof parts;
    parts.lpszHostName = host, parts.dwHostNameLength = URL_SIZE, parts.dwUrlPathLength = (DWORD)-1;
    if (!WinHttpCrackUrl(wide(url, whole), 0, 0, &parts) ||
        !(call->connection = WinHttpConnect(wires->session, host, parts.nPort, 0)))
        return 0;
    HINTERNET handle = call->handle = WinHttpOpenRequest(
        call->connection, call->body ? L"POST" : L"GET", parts.lpszUrlPath, NULL, NULL, NULL,
        parts.nScheme == INTERNET_SCHEME_HTTPS ? WINHTTP_FLAG_SECURE : 0);
    if (!handle ||
        !WinHttpSetOption(handle, WINHTTP_OPTION_CONTEXT_VALUE, &context, sizeof context) ||
        WinHttpSetStatusCallback(handle, hear, WINHTTP_CALLBACK_FLAG_ALL_NOTIFICATIONS, 0) ==
            WINHTTP_INVALID_STATUS_CALLBACK)
        return 0;
    call->owners++;
    return WinHttpSetOption(handle, WINHTTP_OPTION_DISABLE_FEATURE, &without, sizeof without) &&
           (!call->authorities ||
            WinHttpSetOption(handle, WINHTTP_OPTION_SECURITY_FLAGS, &own_check, sizeof own_check));
}

/* Begin a request. Windows remembers the addresses of names in its own way. */
static int wires_send(void *it, struct request *request, const struct client *client,
                      const char *url, const char *body, int failed) {
    struct wires *wires = it;
    struct call *call = request->call = calloc(1, sizeof *call);
    char lines[PATH_SIZE];
    wchar_t headers[PATH_SIZE];
    DWORD size = body ? (DWORD)strlen(body) : 0;
    (void)failed;
    if (!call) return 0;
    call->request = request, call->owners = 1;
    call->next = wires->calls, wires->calls = call;
    if ((body && !(call->body = copy_of(body))) ||
        (client->authorities && !strncmp(url, "https", 5) &&
         !(call->authorities = copy_of(client->authorities))))
        return wires_drop(wires, request), 0;
    snprintf(lines, sizeof lines, "Content-Type: application/json%s%s",
             client->authorization ? "\r\n" : "",
             client->authorization ? client->authorization : "");
    if (!open_call(wires, call, url) ||
        !WinHttpSendRequest(call->handle, wide(lines, headers), (DWORD)-1, call->body, size, size,
                            (DWORD_PTR)call))
        note_step(call, WINHTTP_CALLBACK_STATUS_REQUEST_ERROR, GetLastError());
    return 1;
}

static void fail_call(struct call *call, DWORD error) {
    const char *text = error == ERROR_WINHTTP_CANNOT_CONNECT      ? "cannot be connected to"
                       : error == ERROR_WINHTTP_NAME_NOT_RESOLVED ? "its name is not known"
                       : error == ERROR_WINHTTP_SECURE_FAILURE    ? "its certificate is not trusted"
                                                                  : "the connection has failed";
    snprintf(call->request->fault, FAULT_SIZE, "%s (error %lu)", text, error);
    call->request->done = 1;
}

/* Begin the step behind the one that has ended. */
static void go_on(struct call *call, HINTERNET handle, DWORD step, DWORD result) {
    struct request *request = call->request;
    DWORD status = 0, size = sizeof status;
    int read = step == WINHTTP_CALLBACK_STATUS_READ_COMPLETE;
    if (read) add_bytes(&request->answer, call->chunk, result);
    if (step == WINHTTP_CALLBACK_STATUS_HEADERS_AVAILABLE && request->wants_certificate)
        copy_certificate(handle, &request->certificate);
    if (step == WINHTTP_CALLBACK_STATUS_REQUEST_ERROR) {
        fail_call(call, result);
    } else if (request->answer.failed || request->answer.size > MAX_ANSWER) {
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

/* Send and receive, for `seconds` at most or until a request is done. */
static void wires_turn(void *it, double seconds) {
    double until = clock_s() + seconds;
    AcquireSRWLockExclusive(&calls_lock);
    for (;;) {
        struct call *call = ((struct wires *)it)->calls;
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
        go_on(call, handle, step, result);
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

/* Whether the server may have got a request. */
static int has_arrived(const struct request *request) {
    const struct call *call = request->call;
    return call && is_set(&call->arrived);
}

/* Why a request has no answer. */
static const char *fault_of(const struct request *request) {
    const struct call *call = request->call;
    return !call                      ? "no memory for a request"
           : *request->fault          ? request->fault
           : is_set(&call->resolving) ? "no name server has told its address"
                                      : "does not answer";
}
