// Hold seats of a licraft pool, from C++11 on. README.md has a program, licraft.h the details.
//
// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

#ifndef LICRAFT_HPP
#define LICRAFT_HPP

#include "licraft.h"

#include <chrono>
#include <functional>
#include <map>
#include <memory>
#include <new>
#include <stdexcept>
#include <string>

namespace licraft {

using std::chrono::milliseconds;

// In place of the vendor's key: no proofs, so that `licraft demo` unlocks the program.
constexpr const char *trust_any_server = "trust any server";

// Why a seat was refused or has ended. `code` is LICRAFT_NO_SEATS or another of licraft.h.
struct error : std::runtime_error {
    int code;
    explicit error(const licraft_report &why) : std::runtime_error(why.text), code(why.code) {}
};

struct options {
    int count = 1;
    milliseconds wait{0};                        // for free seats, and for a server
    std::string version;                         // of the program
    std::map<std::string, std::string> settings; // servers, token, app, ...: see licraft_set
    std::function<void(int place)> on_queued;    // called while the constructor waits
};

// Seats of a feature, or of several: "cad,sim=2". The destructor gives them back.
class seat {
  public:
    // `key` is the text of vendor.pub. Throws licraft::error if the seats are refused.
    seat(const std::string &feature, const std::string &key, const options &with = options())
        : client_(licraft_new(), licraft_close), seat_(nullptr, licraft_release) {
        if (key != trust_any_server) licraft_set(client_.get(), "vendor_key", key.c_str());
        for (const auto &each : with.settings)
            licraft_set(client_.get(), each.first.c_str(), each.second.c_str());
        const char *version = with.version.empty() ? nullptr : with.version.c_str();
        seat_.reset(licraft_request(client_.get(), feature.c_str(), with.count, version,
                                    with.wait.count() < 0 ? 0 : with.wait.count(), 0));
        if (!seat_) throw std::bad_alloc();
        licraft_report news;
        while ((news = next(milliseconds(-1))).event == LICRAFT_QUEUED)
            if (with.on_queued && news.place) with.on_queued(news.place);
        if (news.code) throw error(news);
    }

    // Whether work may go on. It waits only while a new seat is asked for, after the machine slept.
    bool valid() const { return licraft_held(seat_.get(), -1, nullptr) != 0; }
    explicit operator bool() const { return valid(); }

    // Throws licraft::error, with the reason, unless the seat is valid.
    void ensure() const {
        licraft_report now = look(-1);
        if (!now.held) throw error(now);
    }

    // For how long the seat stays valid if no server answers any more. It never waits.
    milliseconds remaining() const { return milliseconds(look(0).left_ms); }

    // The name of the server that has the seat.
    std::string server() const { return look(0).server; }

    // "id", "version", "expires", "options", "option.NAME", "until" or "ca_warning"; or empty.
    std::string text(const char *name, const char *feature = nullptr) const {
        std::string text;
        int32_t length = 0;
        do {
            text.resize(static_cast<size_t>(length) + 1);
            length = licraft_text(seat_.get(), feature, name, &text[0], length + 1);
        } while (length >= static_cast<int32_t>(text.size()));
        return text.c_str();
    }

    // Say that the program does not use the seat for now, or does again: a site may take it back.
    void idle(bool idle) { licraft_idle(seat_.get(), idle); }

    // The next event: LICRAFT_WARNING, _RESUMED, _ASKED, _CA_EXPIRING or _ENDED; _NOTHING after
    // `wait`; _CLOSED.
    licraft_report next(milliseconds wait = milliseconds(0)) {
        licraft_report news = empty();
        licraft_next(client_.get(), wait.count(), &news);
        return news;
    }

    // Give the seats back now. Other threads may be in other calls.
    void close() { licraft_close(client_.get()); }

  private:
    static licraft_report empty() {
        licraft_report report = licraft_report();
        report.size = sizeof report;
        return report;
    }

    licraft_report look(int64_t wait_ms) const {
        licraft_report now = empty();
        licraft_held(seat_.get(), wait_ms, &now);
        return now;
    }

    std::unique_ptr<licraft_client, void (*)(licraft_client *)> client_;
    std::unique_ptr<licraft_seat, void (*)(licraft_seat *)> seat_;
};

} // namespace licraft

#endif
