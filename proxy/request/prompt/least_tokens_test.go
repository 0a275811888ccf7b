package prompt

import (
	"strings"
	"testing"
)

// Each count is the lowest from the tokenizers of Qwen3, Llama 3.1, DeepSeek V3, gpt-oss and Gemma
// 3.
func TestLeastTokensStaysBelowRealCounts(t *testing.T) {
	for name, c := range map[string]struct {
		text       string
		repeats    int
		tokens     int64
		isOrdinary bool // the bound must also be high enough to be useful
	}{
		"English":         {"The tenant shall pay the rent on the first day of each month, and keep all rooms in good order until the lease ends. ", 50, 1301, true},
		"Chinese":         {"随着人工智能技术的快速发展，越来越多的企业开始使用大型语言模型来提高工作效率，同时也带来了新的安全问题。", 50, 1000, true},
		"Japanese":        {"お忙しいところ申し訳ございませんが、来週の会議の資料をご確認いただけますでしょうか。ソフトウェアの更新についても説明します。", 50, 1300, true},
		"Korean":          {"인공지능 기술이 빠르게 발전하면서 많은 기업들이 업무 효율을 높이기 위해 대규모 언어 모델을 사용하고 있습니다. ", 50, 1401, true},
		"Russian":         {"Правительство рассматривает возможность дополнительного финансирования образовательных учреждений в следующем году. ", 50, 801, true},
		"code":            {"\tif err := decoder.Decode(&response); err != nil {\n\t\treturn nil, err\n\t}\n", 50, 1000, true},
		"one letter":      {"A", 3000, 188, false},
		"laughter":        {"哈", 3000, 750, false},
		"a common phrase": {"中华人民共和国", 400, 400, false},
		"a long word":     {"responsibilities ", 200, 202, false},
		"Thai":            {"ประเทศไทย", 300, 300, false},
		"white space":     {"x                                                                                \n", 40, 120, false},
	} {
		got := measureString(strings.Repeat(c.text, c.repeats)).leastTokens()
		if got > c.tokens || c.isOrdinary && got < c.tokens/3 {
			t.Errorf("%s: the bound is %d for %d tokens", name, got, c.tokens)
		}
	}
}
