/* ---- Windows: TLS for the socket transport ----
   WinHTTP can check a certificate only against the system's trust store. An application's own check
   would run after WinHTTP has the request, and cannot reliably keep it from being sent. Here,
   nothing is encrypted until the certificate has passed. Connections through a proxy use this code
   too, so that there is one way to open a tunnel.

   These functions only transform bytes; the caller sends and receives them. */

#define SECURITY_WIN32
#include <stddef.h>
#include <wincrypt.h>
#include <security.h>
#include <schannel.h>
#ifdef _MSC_VER
#pragma comment(lib, "crypt32")
#endif

#define MAX_TLS_INPUT (256 << 10) /* unprocessed bytes; a record has at most 18 KB */
#define EXCLUSIVE_ENABLE_CA 1     /* CERT_CHAIN_EXCLUSIVE_ENABLE_CA_FLAG, since Windows 8 */
#define TLS_ALERT 21              /* a record's content type */

struct tls {
    CredHandle credentials;
    CtxtHandle context;
    int has_context;
    int verified;       /* the handshake is complete, and the certificate has passed */
    int closed;         /* by the server */
    const char *ca_pem; /* NULL for the system's trust store */
    int also_system_cas;
    struct text input, certificate;
    char host[URL_SIZE];
};

static SecurityFunctionTableW *sspi;

/* Schannel is loaded at run time, so that applications need not link with it. */
static int load_schannel(void) {
    HMODULE library = LoadLibraryExW(L"secur32.dll", NULL, LOAD_LIBRARY_SEARCH_SYSTEM32);
    FARPROC init = library ? GetProcAddress(library, "InitSecurityInterfaceW") : NULL;
    return init && (sspi = ((INIT_SECURITY_INTERFACE_W)(void (*)(void))init)());
}

/* Build a certificate store from PEM text. Returns NULL if the text has no certificates. */
static HCERTSTORE make_cert_store(const char *text) {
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

/* Return whether a certificate lists an IP address among its subject alternative names. */
static int is_for_address(const CERT_CONTEXT *shown, const union address *address) {
    const CERT_EXTENSION *extension = CertFindExtension(
        szOID_SUBJECT_ALT_NAME2, shown->pCertInfo->cExtension, shown->pCertInfo->rgExtension);
    int is_v4 = address->any.sa_family == AF_INET, found = 0;
    const void *wanted = is_v4 ? (const void *)&address->v4.sin_addr : &address->v6.sin6_addr;
    CERT_ALT_NAME_INFO *names = NULL;
    DWORD size = 0;
    if (!extension ||
        !CryptDecodeObjectEx(X509_ASN_ENCODING, X509_ALTERNATE_NAME, extension->Value.pbData,
                             extension->Value.cbData, CRYPT_DECODE_ALLOC_FLAG, NULL, &names, &size))
        return 0;
    for (DWORD i = 0; i < names->cAltEntry; i++) {
        const CERT_ALT_NAME_ENTRY *name = &names->rgAltEntry[i];
        found |= name->dwAltNameChoice == CERT_ALT_NAME_IP_ADDRESS &&
                 name->IPAddress.cbData == (is_v4 ? 4u : 16u) &&
                 !memcmp(name->IPAddress.pbData, wanted, name->IPAddress.cbData);
    }
    LocalFree(names);
    return found;
}

static int is_for_host(const CERT_CONTEXT *shown, const CERT_CHAIN_CONTEXT *chain,
                       const char *host) {
    SSL_EXTRA_CERT_CHAIN_POLICY_PARA https = {0};
    CERT_CHAIN_POLICY_PARA policy = {0};
    CERT_CHAIN_POLICY_STATUS status = {0};
    wchar_t name[PATH_SIZE];
    union address address;
    if (parse_address(host, &address)) return is_for_address(shown, &address);
    https.cbSize = sizeof https, https.dwAuthType = AUTHTYPE_SERVER;
    https.pwszServerName = wide(host, name);
    https.fdwChecks = 0x100; /* SECURITY_FLAG_IGNORE_UNKNOWN_CA: the caller has checked the CA */
    policy.dwFlags = CERT_CHAIN_POLICY_ALLOW_UNKNOWN_CA_FLAG;
    policy.cbSize = sizeof policy, policy.pvExtraPolicyPara = &https;
    status.cbSize = sizeof status;
    return *name && /* an empty name would skip the check */
           CertVerifyCertificateChainPolicy(CERT_CHAIN_POLICY_SSL, chain, &policy, &status) &&
           !status.dwError;
}

/* Create an engine that trusts only the CAs in `store`. Windows rejects a larger configuration than
   it knows, so the second attempt is without the flag that trusts an issuing CA. */
static int create_engine(HCERTSTORE store, HCERTCHAINENGINE *engine) {
    enum { WINDOWS_7_SIZE = offsetof(CERT_CHAIN_ENGINE_CONFIG, hExclusiveRoot) + 2 * sizeof store };
    union {
        CERT_CHAIN_ENGINE_CONFIG config;
        DWORD words[(WINDOWS_7_SIZE + sizeof store) / sizeof(DWORD)]; /* older headers have less */
    } only;
    memset(&only, 0, sizeof only);
    only.config.hExclusiveRoot = store;
    only.config.cbSize = sizeof only.words;
    only.words[WINDOWS_7_SIZE / sizeof(DWORD)] = EXCLUSIVE_ENABLE_CA;
    if (CertCreateCertificateChainEngine(&only.config, engine)) return 1;
    only.config.cbSize = WINDOWS_7_SIZE;
    return CertCreateCertificateChainEngine(&only.config, engine);
}

static int is_in_store(const CERT_CONTEXT *wanted, HCERTSTORE store) {
    const CERT_CONTEXT *each = NULL;
    while ((each = CertEnumCertificatesInStore(store, each)))
        if (each->cbCertEncoded == wanted->cbCertEncoded &&
            !memcmp(each->pbCertEncoded, wanted->pbCertEncoded, each->cbCertEncoded))
            return CertFreeCertificateContext(each), 1;
    return 0;
}

/* Return whether valid signatures lead from the server's certificate to a CA in `store`. */
static int is_issued_by(const CERT_SIMPLE_CHAIN *chain, HCERTSTORE store) {
    for (DWORD i = 1; i < chain->cElement; i++) {
        const CERT_CONTEXT *subject = chain->rgpElement[i - 1]->pCertContext;
        const CERT_CONTEXT *issuer = chain->rgpElement[i]->pCertContext;
        if (!CryptVerifyCertificateSignatureEx(
                0, X509_ASN_ENCODING, CRYPT_VERIFY_CERT_SIGN_SUBJECT_CERT, (void *)subject,
                CRYPT_VERIFY_CERT_SIGN_ISSUER_CERT, (void *)issuer, 0, NULL))
            return 0;
        if (is_in_store(issuer, store)) return 1;
    }
    return 0;
}

/* Return a chain's errors. Windows 7 and Wine report a missing root above a trusted issuing CA. */
static DWORD find_chain_errors(const CERT_CHAIN_CONTEXT *chain, HCERTSTORE store) {
    const DWORD no_root = CERT_TRUST_IS_PARTIAL_CHAIN | CERT_TRUST_IS_UNTRUSTED_ROOT;
    DWORD errors = chain->TrustStatus.dwErrorStatus;
    int is_anchored =
        (errors & no_root) && store && chain->cChain && is_issued_by(chain->rgpChain[0], store);
    return is_anchored ? errors & ~no_root : errors;
}

/* Check that the server's certificate chains to a trusted CA and is for this host. Sets
   `verified`, or returns an error message. */
static const char *verify_chain(struct tls *tls, const char *ca_pem) {
    HCERTSTORE store = NULL;
    DWORD errors = 0;
    CERT_CHAIN_PARA wanted = {0};
    HCERTCHAINENGINE engine = NULL; /* the default engine uses the system's trust store */
    const CERT_CONTEXT *shown = NULL;
    const CERT_CHAIN_CONTEXT *chain = NULL;
    char for_servers[] = szOID_PKIX_KP_SERVER_AUTH, *usage = for_servers;
    const char *error = NULL;
    wanted.cbSize = sizeof wanted;
    wanted.RequestedUsage.Usage.cUsageIdentifier = 1;
    wanted.RequestedUsage.Usage.rgpszUsageIdentifier = &usage;
    if ((ca_pem && (!(store = make_cert_store(ca_pem)) || !create_engine(store, &engine))) ||
        sspi->QueryContextAttributesW(&tls->context, SECPKG_ATTR_REMOTE_CERT_CONTEXT,
                                      (void *)&shown) != SEC_E_OK ||
        !shown ||
        !CertGetCertificateChain(engine, shown, NULL, shown->hCertStore, &wanted,
                                 CERT_CHAIN_CACHE_ONLY_URL_RETRIEVAL, NULL, &chain)) {
        error = "its certificate could not be checked: add the pool's ca.crt to the Windows trust "
                "store, and unset LICRAFT_CA or ca_file";
    } else if ((errors = find_chain_errors(chain, store)) == CERT_TRUST_IS_NOT_TIME_VALID) {
        error = EXPIRED_CERTIFICATE;
    } else if (errors != CERT_TRUST_NO_ERROR) {
        error = "its certificate is not trusted: " CA_ADVICE;
    } else if (!is_for_host(shown, chain, tls->host)) {
        error = "its certificate is for another host: use the name or address in the certificate";
    } else {
        add_bytes(&tls->certificate, (const char *)shown->pbCertEncoded, shown->cbCertEncoded);
        tls->verified = 1;
    }
    if (chain) CertFreeCertificateChain(chain);
    if (engine) CertFreeCertificateChainEngine(engine);
    if (shown) CertFreeCertificateContext(shown);
    if (store) CertCloseStore(store, 0);
    return error;
}

static const char *verify_server(struct tls *tls) {
    const char *error = verify_chain(tls, tls->ca_pem);
    return error && tls->also_system_cas && !verify_chain(tls, NULL) ? NULL : error;
}

/* Drop the input that Schannel has processed. One of `buffers` may have the size of the rest. */
static void keep_extra_input(struct tls *tls, const SecBuffer *buffers, int count) {
    size_t extra = 0;
    for (int i = 0; i < count; i++)
        if (buffers[i].BufferType == SECBUFFER_EXTRA) extra = buffers[i].cbBuffer;
    if (extra) memmove(tls->input.data, tls->input.data + tls->input.size - extra, extra);
    tls->input.size = extra;
}

/* Process the input of the handshake, and append the next message to `output`. */
static SECURITY_STATUS continue_handshake(struct tls *tls, struct text *output) {
    const ULONG flags = ISC_REQ_STREAM | ISC_REQ_CONFIDENTIALITY | ISC_REQ_REPLAY_DETECT |
                        ISC_REQ_SEQUENCE_DETECT | ISC_REQ_ALLOCATE_MEMORY |
                        ISC_REQ_USE_SUPPLIED_CREDS | ISC_REQ_MANUAL_CRED_VALIDATION;
    SecBuffer in[2] = {{(ULONG)tls->input.size, SECBUFFER_TOKEN, tls->input.data},
                       {0, SECBUFFER_EMPTY, NULL}};
    SecBuffer out = {0, SECBUFFER_TOKEN, NULL};
    SecBufferDesc received = {SECBUFFER_VERSION, 2, in}, to_send = {SECBUFFER_VERSION, 1, &out};
    wchar_t name[PATH_SIZE];
    ULONG granted = 0;
    SECURITY_STATUS status = sspi->InitializeSecurityContextW(
        &tls->credentials, tls->has_context ? &tls->context : NULL, wide(tls->host, name), flags, 0,
        0, tls->has_context ? &received : NULL, 0, &tls->context, &to_send, &granted, NULL);
    if (status == SEC_E_OK || status == SEC_I_CONTINUE_NEEDED) {
        tls->has_context = 1;
        keep_extra_input(tls, in, 2);
        if (out.pvBuffer) add_bytes(output, out.pvBuffer, out.cbBuffer);
    }
    if (out.pvBuffer) sspi->FreeContextBuffer(out.pvBuffer);
    return status == SEC_E_OK && !(granted & ISC_RET_CONFIDENTIALITY) ? SEC_E_ALGORITHM_MISMATCH
                                                                      : status;
}

/* Decrypt the next record of the input, and append its content to `plain`. */
static SECURITY_STATUS decrypt_record(struct tls *tls, struct text *plain) {
    SecBuffer parts[4] = {{(ULONG)tls->input.size, SECBUFFER_DATA, tls->input.data}};
    SecBufferDesc record = {SECBUFFER_VERSION, 4, parts};
    int is_alert = *tls->input.data == TLS_ALERT;
    SECURITY_STATUS status = sspi->DecryptMessage(&tls->context, &record, 0, NULL);
    if (status != SEC_E_OK) return status;
    if (is_alert) return SEC_I_CONTEXT_EXPIRED; /* Wine 8 does not report close_notify */
    for (int i = 0; i < 4; i++)
        if (parts[i].BufferType == SECBUFFER_DATA && parts[i].cbBuffer)
            add_bytes(plain, parts[i].pvBuffer, parts[i].cbBuffer);
    keep_extra_input(tls, parts, 4);
    return status;
}

static void tls_free(struct tls *tls) {
    if (!tls) return;
    if (tls->has_context) sspi->DeleteSecurityContext(&tls->context);
    sspi->FreeCredentialsHandle(&tls->credentials);
    free(tls->input.data);
    free(tls->certificate.data);
    free(tls);
}

/* Start a handshake, and append its first message to `output`. Returns NULL on failure. */
static struct tls *tls_begin(const char *host, const char *ca_pem, struct text *output) {
    wchar_t provider[] = UNISP_NAME_W;
    SCHANNEL_CRED settings = {0};
    struct tls *tls = calloc(1, sizeof *tls);
    settings.dwVersion = SCHANNEL_CRED_VERSION;
    settings.grbitEnabledProtocols = SP_PROT_TLS1_2_CLIENT; /* the newest that Windows 10 has */
    settings.dwFlags =
        SCH_CRED_MANUAL_CRED_VALIDATION | SCH_CRED_NO_DEFAULT_CREDS | SCH_USE_STRONG_CRYPTO;
    if (!tls || sspi->AcquireCredentialsHandleW(NULL, provider, SECPKG_CRED_OUTBOUND, NULL,
                                                &settings, NULL, NULL, &tls->credentials, NULL))
        return free(tls), NULL;
    strcpy(tls->host, host);
    tls->ca_pem = ca_pem;
    if (continue_handshake(tls, output) == SEC_I_CONTINUE_NEEDED) return tls;
    tls_free(tls);
    return NULL;
}

/* Process received bytes. Appends decrypted data to `plain`, and handshake messages to `output`.
   Returns an error message or NULL. A renegotiation is an error, because it could replace the
   certificate. */
static const char *tls_receive(struct tls *tls, const char *bytes, size_t size, struct text *plain,
                               struct text *output) {
    add_bytes(&tls->input, bytes, size);
    if (tls->input.failed || tls->input.size > MAX_TLS_INPUT) return oversized_response;
    for (size_t before = 0; tls->input.size && tls->input.size != before;) {
        int handshaking = !tls->verified;
        before = tls->input.size;
        SECURITY_STATUS status =
            handshaking ? continue_handshake(tls, output) : decrypt_record(tls, plain);
        if (status == SEC_E_INCOMPLETE_MESSAGE) break;
        if (handshaking && status == SEC_E_OK) {
            const char *error = verify_server(tls);
            if (error) return error;
        } else if (handshaking && status != SEC_I_CONTINUE_NEEDED) {
            return "the TLS handshake failed: the server must offer HTTPS with TLS 1.2";
        } else if (!handshaking && status == SEC_I_CONTEXT_EXPIRED) {
            tls->closed = 1;
            break;
        } else if (!handshaking && status != SEC_E_OK) {
            return "the TLS connection failed";
        }
    }
    return NULL;
}

/* Append the encrypted `plain` to `output`. Returns 0 on failure. */
static int tls_encrypt(struct tls *tls, const struct text *plain, struct text *output) {
    SecPkgContext_StreamSizes sizes;
    if (!tls->verified ||
        sspi->QueryContextAttributesW(&tls->context, SECPKG_ATTR_STREAM_SIZES, &sizes))
        return 0;
    char *room = malloc(sizes.cbHeader + sizes.cbMaximumMessage + sizes.cbTrailer);
    int good = room && sizes.cbMaximumMessage;
    for (size_t at = 0; good && at < plain->size; at += sizes.cbMaximumMessage) {
        ULONG size = (ULONG)min_of((double)(plain->size - at), sizes.cbMaximumMessage);
        SecBuffer parts[4] = {
            {sizes.cbHeader, SECBUFFER_STREAM_HEADER, room},
            {size, SECBUFFER_DATA, room + sizes.cbHeader},
            {sizes.cbTrailer, SECBUFFER_STREAM_TRAILER, room + sizes.cbHeader + size}};
        SecBufferDesc record = {SECBUFFER_VERSION, 4, parts};
        memcpy(parts[1].pvBuffer, plain->data + at, size);
        good = sspi->EncryptMessage(&tls->context, 0, &record, 0) == SEC_E_OK;
        for (int i = 0; good && i < 3; i++) add_bytes(output, parts[i].pvBuffer, parts[i].cbBuffer);
    }
    free(room);
    return good;
}
