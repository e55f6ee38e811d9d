// Reports as one HTML file that needs no other: it can be mailed, printed and read on a phone.
#pragma once

#include <string>
#include <vector>

#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// The whole document around `body`, which is HTML.
[[nodiscard]] std::string html_page(const std::string& title, const std::string& body);
/// Text that opens on a click, such as a config.
[[nodiscard]] std::string html_details(const std::string& title, const std::string& text);
[[nodiscard]] std::string html_list(const std::vector<std::string>& sentences);
/// A figure from an SVG; empty for none.
[[nodiscard]] std::string html_figure(const std::string& svg, const std::string& caption);

[[nodiscard]] std::string study_page(const Study& study, const std::vector<Row>& rows,
                                     const std::vector<std::string>& findings);

}  // namespace lockstep::scaling
