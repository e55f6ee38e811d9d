// Canonical decomposition (Unicode Standard Annex 15). The tables hold the properties Decomposition_Mapping
// and Canonical_Combining_Class of Unicode 14.0, which never change for an assigned character.
#include "data/text/decomposition.h"

#include <algorithm>
#include <array>
#include <map>
#include <string_view>
#include <utility>

namespace lockstep::data {
namespace {

struct ComposedWith {
  char32_t mark;              ///< 0: none, the character is a duplicate of its base
  std::u16string_view pairs;  ///< each composed character is followed by its base
};

struct CombiningRange {
  char32_t first, last;
  int order;
};

// clang-format off
constexpr std::array<ComposedWith, 75> kComposedCharacters{{
    {0, u"\u00b5\u03bc\uffe0¢\uffe1£\uffe5¥\uffe6₩"}, {'f', u"\ufb00f"}, {'i', u"\ufb01f\ufb03\ufb00"}, {'l', u"\ufb02f\ufb04\ufb00"},
    {0x0000, u"\u0340\u0300\u0341\u0301\u0343\u0313\u0374ʹ\u037e;\u0387\u00b7\u1f71ά\u1f73έ\u1f75ή\u1f77ί"
             u"\u1f79ό\u1f7bύ\u1f7dώ\u1fbbΆ\u1fbeι\u1fc9Έ\u1fcbΉ\u1fd3ΐ\u1fdbΊ\u1fe3ΰ\u1febΎ\u1fee\u0385"
             u"\u1fef`\u1ff9Ό\u1ffbΏ\u1ffd\u00b4\u2126Ω\u212aK\u212bÅ\u2329\u3008\u232a\u3009"},
    {0x0300, u"ÀAÈEÌIÒOÙUàaèeìiòoùuǛÜǜüǸNǹnЀЕЍИѐеѝиḔĒḕēṐŌṑōẀWẁwẦÂầâẰĂằăỀÊềêỒÔồôỜƠờơỪƯừưỲYỳyἂἀἃἁἊἈἋἉἒἐἓἑἚἘἛἙ"
             u"ἢἠἣἡἪἨἫἩἲἰἳἱἺἸἻἹὂὀὃὁὊὈὋὉὒὐὓὑὛὙὢὠὣὡὪὨὫὩὰαὲεὴηὶιὸοὺυὼωᾺΑῈΕῊΗ\u1fcd\u1fbfῒϊῚΙ\u1fdd\u1ffeῢϋῪΥ"
             u"\u1fed\u00a8ῸΟῺΩ"},
    {0x0301, u"ÁAÉEÍIÓOÚUÝYáaéeíióoúuýyĆCćcĹLĺlŃNńnŔRŕrŚSśsŹZźzǗÜǘüǴGǵgǺÅǻåǼÆǽæǾØǿø\u0344\u0308\u0385\u00a8"
             u"ΆΑΈΕΉΗΊΙΌΟΎΥΏΩΐϊάαέεήηίιΰϋόούυώωϓϒЃГЌКѓгќкḈÇḉçḖĒḗēḮÏḯïḰKḱkḾMḿmṌÕṍõṒŌṓōṔPṕpṸŨṹũẂWẃwẤÂấâẮĂắăẾÊ"
             u"ếêỐÔốôỚƠớơỨƯứưἄἀἅἁἌἈἍἉἔἐἕἑἜἘἝἙἤἠἥἡἬἨἭἩἴἰἵἱἼἸἽἹὄὀὅὁὌὈὍὉὔὐὕὑὝὙὤὠὥὡὬὨὭὩ\u1fce\u1fbf\u1fde\u1ffe"},
    {0x0302, u"ÂAÊEÎIÔOÛUâaêeîiôoûuĈCĉcĜGĝgĤHĥhĴJĵjŜSŝsŴWŵwŶYŷyẐZẑzẬẠậạỆẸệẹỘỌộọ"},
    {0x0303, u"ÃAÑNÕOãañnõoĨIĩiŨUũuṼVṽvẪÂẫâẴĂẵăẼEẽeỄÊễêỖÔỗôỠƠỡơỮƯữưỸYỹy"},
    {0x0304, u"ĀAāaĒEēeĪIīiŌOōoŪUūuǕÜǖüǞÄǟäǠȦǡȧǢÆǣæǬǪǭǫȪÖȫöȬÕȭõȰȮȱȯȲYȳyӢИӣиӮУӯуḠGḡgḸḶḹḷṜṚṝṛᾱαᾹΑῑιῙΙῡυῩΥ"},
    {0x0306, u"ĂAăaĔEĕeĞGğgĬIĭiŎOŏoŬUŭuЎУЙИйиўуӁЖӂжӐАӑаӖЕӗеḜȨḝȩẶẠặạᾰαᾸΑῐιῘΙῠυῨΥ"},
    {0x0307, u"ĊCċcĖEėeĠGġgİIŻZżzȦAȧaȮOȯoḂBḃbḊDḋdḞFḟfḢHḣhṀMṁmṄNṅnṖPṗpṘRṙrṠSṡsṤŚṥśṦŠṧšṨṢṩṣṪTṫtẆWẇwẊXẋxẎYẏyẛſ"},
    {0x0308, u"ÄAËEÏIÖOÜUäaëeïiöoüuÿyŸYΪΙΫΥϊιϋυϔϒЁЕЇІёеїіӒАӓаӚӘӛәӜЖӝжӞЗӟзӤИӥиӦОӧоӪӨӫөӬЭӭэӰУӱуӴЧӵчӸЫӹыḦHḧhṎÕ"
             u"ṏõṺŪṻūẄWẅwẌXẍxẗt"},
    {0x0309, u"ẢAảaẨÂẩâẲĂẳăẺEẻeỂÊểêỈIỉiỎOỏoỔÔổôỞƠởơỦUủuỬƯửưỶYỷy"}, {0x030a, u"ÅAåaŮUůuẘwẙy"},
    {0x030b, u"ŐOőoŰUűuӲУӳу"},
    {0x030c, u"ČCčcĎDďdĚEěeĽLľlŇNňnŘRřrŠSšsŤTťtŽZžzǍAǎaǏIǐiǑOǒoǓUǔuǙÜǚüǦGǧgǨKǩkǮƷǯʒǰjȞHȟh"},
    {0x030f, u"ȀAȁaȄEȅeȈIȉiȌOȍoȐRȑrȔUȕuѶѴѷѵ"}, {0x0311, u"ȂAȃaȆEȇeȊIȋiȎOȏoȒRȓrȖUȗu"},
    {0x0313, u"ἀαἈΑἐεἘΕἠηἨΗἰιἸΙὀοὈΟὐυὠωὨΩῤρ"}, {0x0314, u"ἁαἉΑἑεἙΕἡηἩΗἱιἹΙὁοὉΟὑυὙΥὡωὩΩῥρῬΡ"},
    {0x031b, u"ƠOơoƯUưu"},
    {0x0323, u"ḄBḅbḌDḍdḤHḥhḲKḳkḶLḷlṂMṃmṆNṇnṚRṛrṢSṣsṬTṭtṾVṿvẈWẉwẒZẓzẠAạaẸEẹeỊIịiỌOọoỢƠợơỤUụuỰƯựưỴYỵy"},
    {0x0324, u"ṲUṳu"}, {0x0325, u"ḀAḁa"}, {0x0326, u"ȘSșsȚTțt"},
    {0x0327, u"ÇCçcĢGģgĶKķkĻLļlŅNņnŖRŗrŞSşsŢTţtȨEȩeḐDḑdḨHḩh"}, {0x0328, u"ĄAąaĘEęeĮIįiŲUųuǪOǫo"},
    {0x032d, u"ḒDḓdḘEḙeḼLḽlṊNṋnṰTṱtṶUṷu"}, {0x032e, u"ḪHḫh"}, {0x0330, u"ḚEḛeḬIḭiṴUṵu"},
    {0x0331, u"ḆBḇbḎDḏdḴKḵkḺLḻlṈNṉnṞRṟrṮTṯtẔZẕzẖh"},
    {0x0338, u"\u219a\u2190\u219b\u2192\u21ae\u2194\u21cd\u21d0\u21ce\u21d4\u21cf\u21d2\u2204\u2203"
             u"\u2209\u2208\u220c\u220b\u2224\u2223\u2226\u2225\u2241\u223c\u2244\u2243\u2247\u2245"
             u"\u2249\u2248\u2260=\u2262\u2261\u226d\u224d\u226e<\u226f>\u2270\u2264\u2271\u2265"
             u"\u2274\u2272\u2275\u2273\u2278\u2276\u2279\u2277\u2280\u227a\u2281\u227b\u2284\u2282"
             u"\u2285\u2283\u2288\u2286\u2289\u2287\u22ac\u22a2\u22ad\u22a8\u22ae\u22a9\u22af\u22ab"
             u"\u22e0\u227c\u22e1\u227d\u22e2\u2291\u22e3\u2292\u22ea\u22b2\u22eb\u22b3\u22ec\u22b4"
             u"\u22ed\u22b5\u2adc\u2add"},
    {0x0342, u"ἆἀἇἁἎἈἏἉἦἠἧἡἮἨἯἩἶἰἷἱἾἸἿἹὖὐὗὑὟὙὦὠὧὡὮὨὯὩᾶα\u1fc1\u00a8ῆη\u1fcf\u1fbfῖιῗϊ\u1fdf\u1ffeῦυῧϋῶω"},
    {0x0345, u"ᾀἀᾁἁᾂἂᾃἃᾄἄᾅἅᾆἆᾇἇᾈἈᾉἉᾊἊᾋἋᾌἌᾍἍᾎἎᾏἏᾐἠᾑἡᾒἢᾓἣᾔἤᾕἥᾖἦᾗἧᾘἨᾙἩᾚἪᾛἫᾜἬᾝἭᾞἮᾟἯᾠὠᾡὡᾢὢᾣὣᾤὤᾥὥᾦὦᾧὧᾨὨᾩὩᾪὪᾫὫᾬὬᾭὭ"
             u"ᾮὮᾯὯᾲὰᾳαᾴάᾷᾶᾼΑῂὴῃηῄήῇῆῌΗῲὼῳωῴώῷῶῼΩ"},
    {0x05b4, u"\ufb1d\u05d9"}, {0x05b7, u"\ufb1f\u05f2\ufb2e\u05d0"}, {0x05b8, u"\ufb2f\u05d0"},
    {0x05b9, u"\ufb4b\u05d5"},
    {0x05bc, u"\ufb30\u05d0\ufb31\u05d1\ufb32\u05d2\ufb33\u05d3\ufb34\u05d4\ufb35\u05d5\ufb36\u05d6"
             u"\ufb38\u05d8\ufb39\u05d9\ufb3a\u05da\ufb3b\u05db\ufb3c\u05dc\ufb3e\u05de\ufb40\u05e0"
             u"\ufb41\u05e1\ufb43\u05e3\ufb44\u05e4\ufb46\u05e6\ufb47\u05e7\ufb48\u05e8\ufb49\u05e9"
             u"\ufb4a\u05ea"},
    {0x05bf, u"\ufb4c\u05d1\ufb4d\u05db\ufb4e\u05e4"}, {0x05c1, u"\ufb2a\u05e9\ufb2c\ufb49"},
    {0x05c2, u"\ufb2b\u05e9\ufb2d\ufb49"}, {0x0653, u"\u0622\u0627"},
    {0x0654, u"\u0623\u0627\u0624\u0648\u0626\u064a\u06c0\u06d5\u06c2\u06c1\u06d3\u06d2"},
    {0x0655, u"\u0625\u0627"},
    {0x093c, u"\u0929\u0928\u0931\u0930\u0934\u0933\u0958\u0915\u0959\u0916\u095a\u0917\u095b\u091c"
             u"\u095c\u0921\u095d\u0922\u095e\u092b\u095f\u092f"},
    {0x09bc, u"\u09dc\u09a1\u09dd\u09a2\u09df\u09af"}, {0x09be, u"\u09cb\u09c7"}, {0x09d7, u"\u09cc\u09c7"},
    {0x0a3c, u"\u0a33\u0a32\u0a36\u0a38\u0a59\u0a16\u0a5a\u0a17\u0a5b\u0a1c\u0a5e\u0a2b"},
    {0x0b3c, u"\u0b5c\u0b21\u0b5d\u0b22"}, {0x0b3e, u"\u0b4b\u0b47"}, {0x0b56, u"\u0b48\u0b47"},
    {0x0b57, u"\u0b4c\u0b47"}, {0x0bbe, u"\u0bca\u0bc6\u0bcb\u0bc7"}, {0x0bd7, u"\u0b94\u0b92\u0bcc\u0bc6"},
    {0x0c56, u"\u0c48\u0c46"}, {0x0cc2, u"\u0cca\u0cc6"}, {0x0cd5, u"\u0cc0\u0cbf\u0cc7\u0cc6\u0ccb\u0cca"},
    {0x0cd6, u"\u0cc8\u0cc6"}, {0x0d3e, u"\u0d4a\u0d46\u0d4b\u0d47"}, {0x0d57, u"\u0d4c\u0d46"},
    {0x0dca, u"\u0dda\u0dd9\u0ddd\u0ddc"}, {0x0dcf, u"\u0ddc\u0dd9"}, {0x0ddf, u"\u0dde\u0dd9"},
    {0x0f72, u"\u0f73\u0f71"}, {0x0f74, u"\u0f75\u0f71"}, {0x0f80, u"\u0f76\u0fb2\u0f78\u0fb3\u0f81\u0f71"},
    {0x0fb5, u"\u0f69\u0f40\u0fb9\u0f90"},
    {0x0fb7, u"\u0f43\u0f42\u0f4d\u0f4c\u0f52\u0f51\u0f57\u0f56\u0f5c\u0f5b\u0f93\u0f92\u0f9d\u0f9c"
             u"\u0fa2\u0fa1\u0fa7\u0fa6\u0fac\u0fab"},
    {0x102e, u"\u1026\u1025"},
    {0x1b35, u"\u1b06\u1b05\u1b08\u1b07\u1b0a\u1b09\u1b0c\u1b0b\u1b0e\u1b0d\u1b12\u1b11\u1b3b\u1b3a"
             u"\u1b3d\u1b3c\u1b40\u1b3e\u1b41\u1b3f\u1b43\u1b42"},
    {0x3099, u"\u304c\u304b\u304e\u304d\u3050\u304f\u3052\u3051\u3054\u3053\u3056\u3055\u3058\u3057"
             u"\u305a\u3059\u305c\u305b\u305e\u305d\u3060\u305f\u3062\u3061\u3065\u3064\u3067\u3066"
             u"\u3069\u3068\u3070\u306f\u3073\u3072\u3076\u3075\u3079\u3078\u307c\u307b\u3094\u3046"
             u"\u309e\u309d\u30ac\u30ab\u30ae\u30ad\u30b0\u30af\u30b2\u30b1\u30b4\u30b3\u30b6\u30b5"
             u"\u30b8\u30b7\u30ba\u30b9\u30bc\u30bb\u30be\u30bd\u30c0\u30bf\u30c2\u30c1\u30c5\u30c4"
             u"\u30c7\u30c6\u30c9\u30c8\u30d0\u30cf\u30d3\u30d2\u30d6\u30d5\u30d9\u30d8\u30dc\u30db"
             u"\u30f4\u30a6\u30f7\u30ef\u30f8\u30f0\u30f9\u30f1\u30fa\u30f2\u30fe\u30fd"},
    {0x309a, u"\u3071\u306f\u3074\u3072\u3077\u3075\u307a\u3078\u307d\u307b\u30d1\u30cf\u30d4\u30d2"
             u"\u30d7\u30d5\u30da\u30d8\u30dd\u30db"},
}};

/// What the half-width characters from U+FF61 on stand for.
constexpr std::u16string_view kHalfWidthKana =
    u"。「」、・ヲァィゥェォャュョッーアイウエオカキクケコサシスセソタ"
    u"チツテトナニヌネノハヒフヘホマミムメモヤユヨラリルレロワン\u3099\u309a";

constexpr std::array<CombiningRange, 122> kCombiningRanges{{
    {0x0300, 0x0314, 230}, {0x0315, 0x0315, 232}, {0x0316, 0x0319, 220}, {0x031a, 0x031a, 232},
    {0x031b, 0x031b, 216}, {0x031c, 0x0320, 220}, {0x0321, 0x0322, 202}, {0x0323, 0x0326, 220},
    {0x0327, 0x0328, 202}, {0x0329, 0x0333, 220}, {0x0334, 0x0338, 1}, {0x0339, 0x033c, 220},
    {0x033d, 0x0344, 230}, {0x0345, 0x0345, 240}, {0x0346, 0x0346, 230}, {0x0347, 0x0349, 220},
    {0x034a, 0x034c, 230}, {0x034d, 0x034e, 220}, {0x0350, 0x0352, 230}, {0x0353, 0x0356, 220},
    {0x0357, 0x0357, 230}, {0x0358, 0x0358, 232}, {0x0359, 0x035a, 220}, {0x035b, 0x035b, 230},
    {0x035c, 0x035c, 233}, {0x035d, 0x035e, 234}, {0x035f, 0x035f, 233}, {0x0360, 0x0361, 234},
    {0x0362, 0x0362, 233}, {0x0363, 0x036f, 230}, {0x0483, 0x0487, 230}, {0x0591, 0x0591, 220},
    {0x0592, 0x0595, 230}, {0x0596, 0x0596, 220}, {0x0597, 0x0599, 230}, {0x059a, 0x059a, 222},
    {0x059b, 0x059b, 220}, {0x059c, 0x05a1, 230}, {0x05a2, 0x05a7, 220}, {0x05a8, 0x05a9, 230},
    {0x05aa, 0x05aa, 220}, {0x05ab, 0x05ac, 230}, {0x05ad, 0x05ad, 222}, {0x05ae, 0x05ae, 228},
    {0x05af, 0x05af, 230}, {0x05b0, 0x05b0, 10}, {0x05b1, 0x05b1, 11}, {0x05b2, 0x05b2, 12},
    {0x05b3, 0x05b3, 13}, {0x05b4, 0x05b4, 14}, {0x05b5, 0x05b5, 15}, {0x05b6, 0x05b6, 16},
    {0x05b7, 0x05b7, 17}, {0x05b8, 0x05b8, 18}, {0x05b9, 0x05ba, 19}, {0x05bb, 0x05bb, 20},
    {0x05bc, 0x05bc, 21}, {0x05bd, 0x05bd, 22}, {0x05bf, 0x05bf, 23}, {0x05c1, 0x05c1, 24},
    {0x05c2, 0x05c2, 25}, {0x05c4, 0x05c4, 230}, {0x05c5, 0x05c5, 220}, {0x05c7, 0x05c7, 18},
    {0x0610, 0x0617, 230}, {0x0618, 0x0618, 30}, {0x0619, 0x0619, 31}, {0x061a, 0x061a, 32},
    {0x064b, 0x064b, 27}, {0x064c, 0x064c, 28}, {0x064d, 0x064d, 29}, {0x064e, 0x064e, 30},
    {0x064f, 0x064f, 31}, {0x0650, 0x0650, 32}, {0x0651, 0x0651, 33}, {0x0652, 0x0652, 34},
    {0x0653, 0x0654, 230}, {0x0655, 0x0656, 220}, {0x0657, 0x065b, 230}, {0x065c, 0x065c, 220},
    {0x065d, 0x065e, 230}, {0x065f, 0x065f, 220}, {0x0670, 0x0670, 35}, {0x06d6, 0x06dc, 230},
    {0x06df, 0x06e2, 230}, {0x06e3, 0x06e3, 220}, {0x06e4, 0x06e4, 230}, {0x06e7, 0x06e8, 230},
    {0x06ea, 0x06ea, 220}, {0x06eb, 0x06ec, 230}, {0x06ed, 0x06ed, 220}, {0x093c, 0x093c, 7},
    {0x094d, 0x094d, 9}, {0x0951, 0x0951, 230}, {0x0952, 0x0952, 220}, {0x0953, 0x0954, 230},
    {0x09bc, 0x09bc, 7}, {0x09cd, 0x09cd, 9}, {0x09fe, 0x09fe, 230}, {0x0a3c, 0x0a3c, 7}, {0x0a4d, 0x0a4d, 9},
    {0x0abc, 0x0abc, 7}, {0x0acd, 0x0acd, 9}, {0x0b3c, 0x0b3c, 7}, {0x0b4d, 0x0b4d, 9}, {0x0bcd, 0x0bcd, 9},
    {0x0c3c, 0x0c3c, 7}, {0x0c4d, 0x0c4d, 9}, {0x0c55, 0x0c55, 84}, {0x0c56, 0x0c56, 91}, {0x0cbc, 0x0cbc, 7},
    {0x0ccd, 0x0ccd, 9}, {0x0d3b, 0x0d3c, 9}, {0x0d4d, 0x0d4d, 9}, {0x0dca, 0x0dca, 9}, {0x0e38, 0x0e39, 103},
    {0x0e3a, 0x0e3a, 9}, {0x0e48, 0x0e4b, 107}, {0x0eb8, 0x0eb9, 118}, {0x0eba, 0x0eba, 9},
    {0x0ec8, 0x0ecb, 122}, {0x3099, 0x309a, 8},
}};
// clang-format on

int combining_class(char32_t c) {
  const auto found = std::ranges::lower_bound(kCombiningRanges, c, {}, &CombiningRange::last);
  return found != kCombiningRanges.end() && found->first <= c ? found->order : 0;
}

void append_decomposed(std::u32string& text, char32_t c) {
  static const auto kParts = [] {
    std::map<char32_t, std::pair<char32_t, char32_t>> parts;
    for (const auto& [mark, pairs] : kComposedCharacters)
      for (std::size_t i = 0; i < pairs.size(); i += 2) parts[pairs[i]] = {pairs[i + 1], mark};
    return parts;
  }();
  // Hangul syllables decompose arithmetically: section 3.12 of the standard.
  constexpr char32_t kFirstSyllable = 0xac00, kLastSyllable = 0xd7a3, kVowels = 21, kTails = 28;
  if (c >= kFirstSyllable && c <= kLastSyllable) {
    const char32_t index = c - kFirstSyllable;
    text += static_cast<char32_t>(0x1100 + index / (kVowels * kTails));
    text += static_cast<char32_t>(0x1161 + index / kTails % kVowels);
    if (index % kTails != 0) text += static_cast<char32_t>(0x11a7 + index % kTails);
  } else if (c >= 0xff01 && c <= 0xff5e) {  // full-width ASCII
    text += static_cast<char32_t>(c - 0xff01 + U'!');
  } else if (c >= 0xff61 && c - 0xff61 < kHalfWidthKana.size()) {
    text += kHalfWidthKana[c - 0xff61];
  } else if (const auto found = kParts.find(c); found != kParts.end()) {
    append_decomposed(text, found->second.first);
    if (found->second.second != 0) text += found->second.second;
  } else {
    text += c;
  }
}

}  // namespace

std::u32string decomposed(std::u32string_view text) {
  std::u32string result;
  for (const char32_t c : text) append_decomposed(result, c);
  for (auto first = result.begin(); first != result.end();) {
    const auto end = std::ranges::find(first, result.end(), 0, combining_class);
    if (end - first > 1) std::ranges::stable_sort(first, end, {}, combining_class);
    first = end == first ? first + 1 : end;
  }
  return result;
}

}  // namespace lockstep::data
