// Runs one action of test_package_features.py in C++. Arguments: ACTION FEATURE KEY [EDITION].

#include <cstdlib>
#include <iostream>
#include <licraft.hpp>

int main(int count, char **arguments) try {
    std::string action = arguments[1], feature = arguments[2], key = arguments[3];
    licraft::options with;
    if (count > 4) with.license_options["edition"] = arguments[4];
    if (action == "take") {
        auto left = licraft::take_offline(feature, key, std::chrono::hours(2), with);
        std::cout << "taken " << left.count() << std::endl;
    } else if (action == "return") {
        licraft::return_offline(feature);
        std::cout << "returned" << std::endl;
    } else if (action == "activate") {
        licraft::activate(feature, key, std::getenv("PASTED"), std::getenv("SERVICE"));
        std::cout << "activated" << std::endl;
    } else if (action == "deactivate") {
        licraft::deactivate(feature);
        std::cout << "deactivated" << std::endl;
    } else {
        licraft::seat seat(feature, key, with);
        std::cout << "granted " << seat.text("option.edition") << std::endl;
        std::cin.get();
    }
} catch (const licraft::error &why) {
    std::cout << "refused " << why.code << std::endl;
}
