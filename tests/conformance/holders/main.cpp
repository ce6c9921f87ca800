// holder.py in C++.

#include <fstream>
#include <iostream>
#include <licraft.hpp>
#include <sstream>

int main(int, char **arguments) {
    std::string feature, key = arguments[2];
    licraft::options with;
    std::istringstream features(arguments[1]);
    std::getline(features, feature, '/');
    for (std::string other; std::getline(features, other, '/');) with.alternatives.push_back(other);
    with.count = 2;
    with.wait = std::chrono::seconds(std::stoi(arguments[3]));
    with.version = "1.5";
    with.settings["app"] = "Zeichnung \xc3\xa4\xe2\x82\xac";
    if (const char *license = std::getenv("HOLDER_LICENSE")) with.settings["license"] = license;
    with.on_queued = [](int place) { std::cout << "queued " << place << std::endl; };
    std::cout << "machine " << licraft::machine_id() << std::endl;
    try {
        licraft::seat first(feature, key == "any" ? licraft::trust_any_server : key, with);
        licraft::seat seat = std::move(first);
        std::cout << "granted " << seat.text("id") << " " << seat.text("options") << std::endl;
        std::cout << "feature " << seat.feature() << std::endl;
        std::cout << "model " << seat.license_model() << std::endl;
        if (auto paid = seat.paid()) std::cout << "paid " << paid.count << " " << paid.feature << std::endl;
        seat.idle(false);
        for (bool valid = true; !std::ifstream(arguments[4]);) {
            if ((valid = valid && seat))
                std::cout << "working " << seat.server() << " " << seat.remaining().count() << std::endl;
            licraft_report news = seat.next(licraft::milliseconds(100));
            if (news.event == LICRAFT_WARNING) std::cout << "warning " << news.left_ms << std::endl;
            if (news.event == LICRAFT_RESUMED) std::cout << "resumed" << std::endl;
            if (news.event == LICRAFT_ASKED) std::cout << "asked " << news.text << std::endl;
            if (news.event == LICRAFT_CA_EXPIRING) std::cout << "ca expiring " << news.text << std::endl;
            if (news.event != LICRAFT_ENDED) continue;
            std::cout << "lost " << news.code << " " << news.text << std::endl;
            return 3;
        }
    } catch (const licraft::error &why) {
        std::cout << "refused " << why.code << " " << why.what() << std::endl;
        return 2;
    }
}
