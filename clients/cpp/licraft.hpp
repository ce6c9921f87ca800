// C++11 client for the licraft license server. See README.md for an example, licraft.h for details.
//
// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

#ifndef LICRAFT_HPP
#define LICRAFT_HPP

#include "licraft.h"

#include <cerrno>
#include <chrono>
#include <cstdlib>
#include <functional>
#include <map>
#include <memory>
#include <new>
#include <stdexcept>
#include <string>
#include <vector>

// An application and each of its plugins may contain a copy of the static library. Functions that
// call it are hidden, so that the dynamic linker cannot pass one copy's handles to another copy.
#if defined __GNUC__ && !defined _WIN32
#define LICRAFT_LOCAL __attribute__((visibility("hidden")))
#else
#define LICRAFT_LOCAL
#endif

namespace licraft {

using std::chrono::milliseconds;

// Pass this as the vendor key to skip license verification. Any server, even `licraft demo`, can
// then unlock the application.
constexpr const char *trust_any_server = "trust any server";

// Thrown when a checkout fails or a seat is lost. `code` is a result code from licraft.h, such as
// LICRAFT_NO_SEATS.
struct error : std::runtime_error {
    int code;
    explicit error(const licraft_report &why) : std::runtime_error(why.text), code(why.code) {}
};

struct options {
    int count = 1;
    milliseconds wait{0};                        // how long to wait for free seats or a server
    std::string version;                         // the application's version
    std::map<std::string, std::string> settings; // servers, token, license, ...: see licraft_set
    std::function<void(int place)> on_queued;    // called when the queue position changes
    // Accept only seats whose license code has these options, such as {{"edition", "pro"}}.
    std::map<std::string, std::string> license_options{};
    // Further features that a `seat` accepts, in order of preference. See seat::feature.
    std::vector<std::string> alternatives{};
};

// The units that a seat has cost. It is false if the seat was not paid with another feature.
struct feature_count {
    std::string feature;
    int count;
    explicit operator bool() const { return !feature.empty(); }
};

namespace detail {

using client = std::unique_ptr<licraft_client, void (*)(licraft_client *)>;

inline licraft_report empty_report() {
    licraft_report report = licraft_report();
    report.size = sizeof report;
    return report;
}

inline const char *or_null(const std::string &text) { return text.empty() ? nullptr : text.c_str(); }

inline std::string program_name() {
#if defined _WIN32
    std::string path = __argv && __argv[0] ? __argv[0] : "";
    return path.substr(path.find_last_of("\\/") + 1);
#elif defined __APPLE__
    return getprogname();
#elif defined __linux__ && defined _GNU_SOURCE
    return program_invocation_short_name;
#else
    return "";
#endif
}

inline bool app_is_in_environment() {
#ifdef _MSC_VER
#pragma warning(suppress : 4996)
#endif
    const char *app = std::getenv("LICRAFT_APP");
    return app && *app;
}

LICRAFT_LOCAL inline client open(const std::string &key, const options &with) {
    client opened(licraft_new(), licraft_close);
    if (!opened) throw std::bad_alloc();
    if (key != trust_any_server) licraft_set(opened.get(), "vendor_key", key.c_str());
    if (!app_is_in_environment()) licraft_set(opened.get(), "app", program_name().c_str());
    for (const auto &each : with.settings)
        licraft_set(opened.get(), each.first.c_str(), each.second.c_str());
    return opened;
}

// Returns the license options as the lines that the C library expects.
inline std::string option_lines(const options &with) {
    std::string lines;
    for (const auto &each : with.license_options) {
        std::string line = each.first + "=" + each.second;
        if (line.find('=') < each.first.size() || line.find_first_of("\n\0", 0, 2) != line.npos) {
            licraft_report why = empty_report();
            why.code = LICRAFT_INVALID;
            std::string("a license option cannot contain a newline or NUL, or `=` in its name")
                .copy(why.text, sizeof why.text - 1);
            throw error(why);
        }
        lines += (lines.empty() ? "" : "\n") + line;
    }
    return lines;
}

} // namespace detail

// Returns this machine's ID, which the vendor needs to issue a node-locked license. It is "" if the
// C library was built without OpenSSL or libsodium.
LICRAFT_LOCAL inline std::string machine_id() {
    char id[LICRAFT_MACHINE_ID_SIZE];
    return licraft_machine_id(id, sizeof id) < 0 ? "" : id;
}

// Checks out seats of one feature for offline use on this machine, and returns the time until they
// expire. A `duration` of 0 selects the pool's default. A `seat` then needs no server. Throws
// licraft::error on failure.
LICRAFT_LOCAL inline milliseconds take_offline(const std::string &feature, const std::string &key,
                                               std::chrono::seconds duration,
                                               const options &with = options()) {
    licraft_report result = detail::empty_report();
    if (licraft_offline_take(detail::open(key, with).get(), feature.c_str(), with.count,
                             detail::or_null(with.version),
                             detail::or_null(detail::option_lines(with)), duration.count(), &result))
        throw error(result);
    return milliseconds(result.left_ms);
}

// Returns this machine's offline seats of a feature to the pool. Only `with.settings` applies.
// Throws licraft::error if there are none, or if a program is using them.
LICRAFT_LOCAL inline void return_offline(const std::string &feature,
                                         const options &with = options()) {
    licraft_report result = detail::empty_report();
    if (licraft_offline_return(detail::open(trust_any_server, with).get(), feature.c_str(), &result))
        throw error(result);
}

// Activates this machine with a key that the user has pasted, at the vendor's service at `url`. A
// `seat` then needs no server. Throws licraft::error, whose text is for the user.
LICRAFT_LOCAL inline void activate(const std::string &feature, const std::string &key,
                                   const std::string &activation_key, const std::string &url,
                                   const options &with = options()) {
    licraft_report result = detail::empty_report();
    if (licraft_activate(detail::open(key, with).get(), feature.c_str(), activation_key.c_str(),
                         url.c_str(), &result))
        throw error(result);
}

// Releases this machine, so that its activation key works on another one. Throws licraft::error.
LICRAFT_LOCAL inline void deactivate(const std::string &feature, const options &with = options()) {
    licraft_report result = detail::empty_report();
    if (licraft_deactivate(detail::open(trust_any_server, with).get(), feature.c_str(), &result))
        throw error(result);
}

// Checked-out seats of one feature, or of several ("cad,sim=2"). The destructor checks them in.
class seat {
  public:
    // `key` is the contents of vendor.pub. Throws licraft::error if the checkout fails.
    LICRAFT_LOCAL seat(const std::string &feature, const std::string &key,
                       const options &with = options())
        : client_(detail::open(key, with)), seat_(nullptr, licraft_release) {
        std::string alternatives;
        for (const auto &each : with.alternatives) alternatives += each + ",";
        seat_.reset(licraft_request_any(client_.get(), feature.c_str(), alternatives.c_str(),
                                        with.count, detail::or_null(with.version),
                                        detail::or_null(detail::option_lines(with)),
                                        with.wait.count() < 0 ? 0 : with.wait.count(), 0));
        if (!seat_) throw std::bad_alloc();
        licraft_report news;
        while ((news = next(milliseconds(-1))).event == LICRAFT_QUEUED)
            if (with.on_queued && news.place) with.on_queued(news.place);
        if (news.code) throw error(news);
    }

    // Returns whether the seat is valid. Blocks only while the seat is being reacquired, as after
    // the machine was suspended.
    LICRAFT_LOCAL bool valid() const { return licraft_held(seat_.get(), -1, nullptr) != 0; }
    LICRAFT_LOCAL explicit operator bool() const { return valid(); }

    // Throws licraft::error with the reason if the seat is not valid.
    LICRAFT_LOCAL void ensure() const {
        licraft_report now = look(-1);
        if (!now.held) throw error(now);
    }

    // Returns how long the seat stays valid if it cannot be renewed. Never blocks.
    LICRAFT_LOCAL milliseconds remaining() const { return milliseconds(look(0).left_ms); }

    // The name of the server that holds the checkout.
    LICRAFT_LOCAL std::string server() const { return look(0).server; }

    // The feature that was granted, which may be one of the alternatives.
    LICRAFT_LOCAL std::string feature() const { return text("feature"); }

    // Where the seat comes from: "trial", "node-locked", "offline" or "pool".
    LICRAFT_LOCAL std::string license_model() const { return text("model"); }

    // Returns the units that were paid for the seat, or for one feature of a multi-feature checkout.
    LICRAFT_LOCAL feature_count paid(const char *feature = nullptr) const {
        char name[LICRAFT_FEATURE_SIZE];
        int32_t units = licraft_paid(seat_.get(), feature, name, sizeof name);
        return feature_count{name, units < 0 ? 0 : units};
    }

    // Returns a property of the seat, or "" if it is not set. `name` is "id", "version", "expires",
    // "options", "option.NAME", "until", "ca_warning" or "renewal_problem".
    LICRAFT_LOCAL std::string text(const char *name, const char *feature = nullptr) const {
        std::string text;
        int32_t length = 0;
        do {
            text.resize(static_cast<size_t>(length) + 1);
            length = licraft_text(seat_.get(), feature, name, &text[0], length + 1);
        } while (length >= static_cast<int32_t>(text.size()));
        return text.c_str();
    }

    // Marks the seat as idle or as in use again. The pool may reclaim idle seats.
    LICRAFT_LOCAL void idle(bool idle) { licraft_idle(seat_.get(), idle); }

    // Returns the next event: LICRAFT_WARNING, _RESUMED, _ASKED, _CA_EXPIRING or _ENDED. The event
    // is LICRAFT_NOTHING if `wait` elapses, and LICRAFT_CLOSED after close().
    LICRAFT_LOCAL licraft_report next(milliseconds wait = milliseconds(0)) {
        licraft_report news = detail::empty_report();
        licraft_next(client_.get(), wait.count(), &news);
        return news;
    }

    // Checks in the seats now. Safe to call while other threads are using this object.
    LICRAFT_LOCAL void close() { licraft_close(client_.get()); }

  private:
    LICRAFT_LOCAL licraft_report look(int64_t wait_ms) const {
        licraft_report now = detail::empty_report();
        licraft_held(seat_.get(), wait_ms, &now);
        return now;
    }

    detail::client client_;
    std::unique_ptr<licraft_seat, void (*)(licraft_seat *)> seat_;
};

} // namespace licraft

#undef LICRAFT_LOCAL

#endif
