// RAII wrappers: a seat is checked in when it goes out of scope, even if an exception is thrown.

#include "licraft.h"

#include <iostream>
#include <memory>
#include <stdexcept>

struct Close {
    void operator()(licraft_client *client) const {
        licraft_close(client);
    }
    void operator()(licraft_seat *seat) const {
        licraft_checkin(seat);
    }
};

using Client = std::unique_ptr<licraft_client, Close>;
using Seat = std::unique_ptr<licraft_seat, Close>;

Client open() {
    Client client(licraft_new());
    if (!client) throw std::bad_alloc();
    licraft_set(client.get(), "grace", "3600");
    return client;
}

// Call this before each unit of work. In an outage, it pauses for up to `grace` seconds.
void ensure(const Seat &seat) {
    licraft_report report = licraft_report();
    report.size = sizeof report;
    if (!licraft_held(seat.get(), -1, &report)) throw std::runtime_error(report.text);
}

int main() {
    try {
        Client client = open();
        Seat seat(licraft_request(client.get(), "cad", 1, nullptr, 10000, 0));
        ensure(seat);
        std::cout << "working with a seat of cad\n";
    } catch (const std::runtime_error &refusal) {
        std::cerr << "no license: " << refusal.what() << "\n";
        return 1;
    }
}
