/* Preload this to get a libcurl that cannot read CAs from memory, like those before 7.77.
   $SYSTEM_CAS replaces the trust store of the system. */

#define _GNU_SOURCE

#include <curl/curl.h>
#include <dlfcn.h>
#include <stdarg.h>
#include <stdlib.h>

#undef curl_easy_setopt

CURLcode curl_easy_setopt(CURL *easy, CURLoption option, ...) {
    CURLcode (*set)(CURL *, CURLoption, ...);
    va_list given;
    va_start(given, option);
    void *value = va_arg(given, void *);
    va_end(given);
    *(void **)&set = dlsym(RTLD_NEXT, "curl_easy_setopt");
    if (option == CURLOPT_URL && getenv("SYSTEM_CAS"))
        set(easy, CURLOPT_CAINFO, getenv("SYSTEM_CAS"));
    return option == CURLOPT_CAINFO_BLOB ? CURLE_UNKNOWN_OPTION : set(easy, option, value);
}
