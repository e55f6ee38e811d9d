// Reports as self-contained HTML files that can be mailed, printed and read on a phone.
#pragma once

#include <string>
#include <vector>

namespace lockstep::report {

/// Wraps the HTML `body` in a complete document.
[[nodiscard]] std::string html_page(const std::string& title, const std::string& body);
/// A collapsible block of text, such as a config.
[[nodiscard]] std::string html_details(const std::string& title, const std::string& text);
[[nodiscard]] std::string html_list(const std::vector<std::string>& sentences);
/// A captioned figure; empty if `svg` is empty.
[[nodiscard]] std::string html_figure(const std::string& svg, const std::string& caption);

}  // namespace lockstep::report
