#include "analysis/report/page.h"

#include "analysis/report/escape.h"

namespace lockstep::report {

namespace {

constexpr const char* kStyle = R"(
:root{color-scheme:light}
body{font:16px/1.5 system-ui,sans-serif;color:#111;background:#fff;max-width:66rem;margin:0 auto;padding:1rem}
h1{font-size:1.5rem;margin:.2rem 0}h2{font-size:1.15rem;margin:1.6rem 0 .4rem}
ul{padding-left:1.2rem}li{margin:.3rem 0;overflow-wrap:anywhere}
.figures{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,26rem),1fr));gap:1rem}
figure{margin:0;break-inside:avoid}figure:has(.panels:not(.pair)){grid-column:1/-1}svg.pair{font-size:15px}svg.pair .title{font-size:16px}
body:has(.pair){max-width:76rem}figcaption{font-size:.85rem;color:#333}
svg{width:100%;height:auto;font:12px system-ui,sans-serif}svg text{fill:#111}svg .title{font-size:14px;font-weight:600}
svg .grid{stroke:#ddd}
.table{overflow-x:auto;margin:0 0 .8rem}table{border-collapse:collapse;font-size:.88rem;width:100%}
.title{font-weight:600;margin:1rem 0 .2rem}
th,td{text-align:right;padding:.25rem .5rem;border-bottom:1px solid #ccc;font-variant-numeric:tabular-nums}
td span{white-space:nowrap}
th:first-child,td:first-child{text-align:left}th{vertical-align:bottom}
pre{white-space:pre-wrap;overflow-wrap:anywhere;font-size:.8rem;background:#f5f5f5;padding:.6rem}
.bar{width:7rem;height:.7rem;vertical-align:middle}td.words,th.words{text-align:left}td.words{overflow-wrap:anywhere}
.caveat{border-left:4px solid #d55e00;padding:.3rem .7rem;background:#fdf3ec}summary{cursor:pointer}body>details{margin:.5rem 0}body>details>summary{font-weight:600}
.matrix{min-width:26rem;max-width:44rem}
.samples{display:grid;grid-template-columns:repeat(auto-fill,minmax(10rem,1fr));gap:1rem}
.samples table{font-size:.8rem}.samples td{white-space:normal;overflow-wrap:anywhere}
.pictures{display:flex;gap:.4rem;font-size:.75rem}.pictures img{width:100%;max-height:12rem;object-fit:contain;object-position:left;image-rendering:pixelated}.pictures div{flex:0 1 8rem}.wide{grid-template-columns:repeat(auto-fill,minmax(min(100%,26rem),1fr))}.wide .pictures div{flex:1 1 0}
.tokens{white-space:pre-wrap;overflow-wrap:anywhere;border-left:3px solid #ccc;padding-left:.6rem}.tokens span{print-color-adjust:exact;-webkit-print-color-adjust:exact}
@media(max-width:36rem){.bar{display:none}}
@media screen and (max-width:40rem){.cards thead{display:none}.cards tr{display:block;border-bottom:2px solid #999;padding:.3rem 0}
.cards td,.cards td:first-child{display:flex;justify-content:space-between;gap:1rem;border:0;padding:.1rem 0;text-align:right}
.cards td::before{content:attr(data-name);color:#444;text-align:left}.cards td:first-child{font-weight:600}}
@media print{.matrix{min-width:0}body{font-size:10pt;max-width:none;padding:0}.figures{grid-template-columns:1fr 1fr}.table{overflow:visible}
table{font-size:8pt}tr,.title{break-inside:avoid}.title,h2{break-after:avoid}th,td{padding:.15rem .25rem}figcaption{font-size:8pt}details:not([open]){display:none}}
)";

}  // namespace

std::string html_page(const std::string& title, const std::string& body) {
  return "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n<meta name=\"viewport\" "
         "content=\"width=device-width, initial-scale=1\">\n<meta name=\"generator\" "
         "content=\"Lockstep\">\n<title>" +
         html_text(title) + "</title>\n<style>" + kStyle + "</style></head>\n<body><h1>" + html_text(title) +
         "</h1>\n" + body + "</body></html>\n";
}

std::string html_details(const std::string& title, const std::string& text) {
  return "<details><summary>" + html_text(title) + "</summary><pre>" + html_text(text) + "</pre></details>\n";
}

std::string html_list(const std::vector<std::string>& sentences) {
  std::string text = "<ul>\n";
  for (const std::string& sentence : sentences) text += "<li>" + html_text(sentence) + "</li>\n";
  return text + "</ul>\n";
}

std::string html_figure(const std::string& svg, const std::string& caption) {
  if (svg.empty()) return "";
  return "<figure>" + svg + "<figcaption>" + html_text(caption) + "</figcaption></figure>\n";
}

}  // namespace lockstep::report
