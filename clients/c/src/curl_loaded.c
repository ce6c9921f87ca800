/* ---- Loading libcurl at run time ----
   These constants and struct layouts are stable for as long as the library is named libcurl.so.4:
   https://curl.se/libcurl/abi.html */

#include <dlfcn.h>

#ifndef LICRAFT_CURL_NAMES
#if defined __APPLE__
#define LICRAFT_CURL_NAMES "/usr/lib/libcurl.4.dylib"
#else
#define LICRAFT_CURL_NAMES "libcurl.so.4", "libcurl-gnutls.so.4", "libcurl-nss.so.4"
#endif
#endif

typedef void CURL, CURLM, CURLSH;
typedef int CURLcode, CURLoption, CURLMoption, CURLINFO, curl_socket_t, curlsocktype;

struct curl_slist {
    char *data;
    struct curl_slist *next;
};

struct curl_certinfo {
    int num_of_certs;
    struct curl_slist **certinfo;
};

typedef struct {
    int msg;
    CURL *easy_handle;
    union {
        void *whatever;
        CURLcode result;
    } data;
} CURLMsg;

typedef struct {
    int age;
    const char *version;
    unsigned version_num;
    const char *host;
    int features;
    const char *ssl_version;
} curl_version_info_data;

enum {
    CURLE_OK = 0,
    CURLE_COULDNT_RESOLVE_HOST = 6,
    CURLE_COULDNT_CONNECT = 7,
    CURLE_SSL_CONNECT_ERROR = 35,
    CURLM_OK = 0,
    CURLMSG_DONE = 1,
    CURLVERSION_FIRST = 0,
    CURL_GLOBAL_DEFAULT = 3,
    CURL_HTTP_VERSION_1_1 = 2,
    CURL_SOCKOPT_OK = 0,
    CURL_SOCKOPT_ERROR = 1,
    CURL_LOCK_DATA_SSL_SESSION = 4,
    CURLSHOPT_SHARE = 1,
    CURLOPT_FRESH_CONNECT = 74,
    CURLOPT_HTTP_VERSION = 84,
    CURLOPT_DNS_CACHE_TIMEOUT = 92,
    CURLOPT_NOSIGNAL = 99,
    CURLOPT_SSL_SESSIONID_CACHE = 150,
    CURLOPT_CERTINFO = 172,
    CURLOPT_SSL_OPTIONS = 216,
    CURLOPT_WRITEDATA = 10001,
    CURLOPT_URL = 10002,
    CURLOPT_PROXY = 10004,
    CURLOPT_ERRORBUFFER = 10010,
    CURLOPT_POSTFIELDS = 10015,
    CURLOPT_HTTPHEADER = 10023,
    CURLOPT_CAINFO = 10065,
    CURLOPT_CAPATH = 10097,
    CURLOPT_SHARE = 10100,
    CURLOPT_PRIVATE = 10103,
    CURLOPT_NOPROXY = 10177,
    CURLOPT_PROXYHEADER = 10228,
    CURLOPT_WRITEFUNCTION = 20011,
    CURLOPT_SSL_CTX_FUNCTION = 20108,
    CURLOPT_SOCKOPTFUNCTION = 20148,
    CURLINFO_PRIVATE = 0x100015,
    CURLINFO_RESPONSE_CODE = 0x200002,
    CURLINFO_REQUEST_SIZE = 0x20000c,
    CURLINFO_HTTP_CONNECTCODE = 0x200016,
    CURLINFO_NAMELOOKUP_TIME = 0x300004,
    CURLINFO_PRETRANSFER_TIME = 0x300006,
    CURLINFO_CERTINFO = 0x400022
};

#define CURL_FUNCTIONS(EACH)                                                                       \
    EACH(CURLcode, curl_global_init, (long))                                                       \
    EACH(curl_version_info_data *, curl_version_info, (int))                                       \
    EACH(struct curl_slist *, curl_slist_append, (struct curl_slist *, const char *))              \
    EACH(void, curl_slist_free_all, (struct curl_slist *))                                         \
    EACH(CURL *, curl_easy_init, (void))                                                           \
    EACH(CURLcode, curl_easy_setopt, (CURL *, CURLoption, ...))                                    \
    EACH(CURLcode, curl_easy_getinfo, (CURL *, CURLINFO, ...))                                     \
    EACH(const char *, curl_easy_strerror, (CURLcode))                                             \
    EACH(void, curl_easy_cleanup, (CURL *))                                                        \
    EACH(CURLSH *, curl_share_init, (void))                                                        \
    EACH(int, curl_share_setopt, (CURLSH *, int, ...))                                             \
    EACH(int, curl_share_cleanup, (CURLSH *))                                                      \
    EACH(CURLM *, curl_multi_init, (void))                                                         \
    EACH(int, curl_multi_setopt, (CURLM *, CURLMoption, ...))                                      \
    EACH(int, curl_multi_add_handle, (CURLM *, CURL *))                                            \
    EACH(int, curl_multi_remove_handle, (CURLM *, CURL *))                                         \
    EACH(int, curl_multi_perform, (CURLM *, int *))                                                \
    EACH(int, curl_multi_wait, (CURLM *, void *, unsigned, int, int *))                            \
    EACH(CURLMsg *, curl_multi_info_read, (CURLM *, int *))                                        \
    EACH(int, curl_multi_cleanup, (CURLM *))

#define DECLARE(type, name, parameters) static type(*name) parameters;
#define FIND(type, name, parameters) &&(*(void **)&name = dlsym(library, #name))

CURL_FUNCTIONS(DECLARE)

/* Functions of the OpenSSL that libcurl uses, if any. */
static void *(*get_verify_settings)(void *context);
static int (*set_verify_flags)(void *settings, unsigned long flags);

static CURLcode allow_partial_chain(CURL *easy, void *context, void *unused) {
    (void)easy, (void)unused;
    set_verify_flags(get_verify_settings(context), 0x80000 /* X509_V_FLAG_PARTIAL_CHAIN */);
    return CURLE_OK;
}

/* Trust an issuing CA without its root, as libcurl itself does since 7.68. RHEL 8 has 7.61. */
static void trust_issuing_cas(CURL *easy) {
    const curl_version_info_data *curl = curl_version_info(CURLVERSION_FIRST);
    if (get_verify_settings && set_verify_flags && curl->version_num < 0x074400 &&
        curl->ssl_version && !strncmp(curl->ssl_version, "OpenSSL/", 8))
        curl_easy_setopt(easy, CURLOPT_SSL_CTX_FUNCTION, allow_partial_chain);
}

/* The library is never unloaded, because its DNS resolver threads may outlive a client. */
static int load_curl(void) {
    static const char *const names[] = {LICRAFT_CURL_NAMES};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        void *library = dlopen(names[i], RTLD_NOW | RTLD_LOCAL);
        if (!(library CURL_FUNCTIONS(FIND))) continue;
        *(void **)&get_verify_settings = dlsym(library, "SSL_CTX_get0_param");
        *(void **)&set_verify_flags = dlsym(library, "X509_VERIFY_PARAM_set_flags");
        return 1;
    }
    return 0;
}
