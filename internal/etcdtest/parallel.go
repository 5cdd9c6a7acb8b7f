package etcdtest

import (
	"flag"
	"strconv"
)

// SetDefaultParallel lets n tests run at the same time, unless the flag -parallel is given. Call it in TestMain, after
// [flag.Parse].
func SetDefaultParallel(n int) {
	const name = "test.parallel"

	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == name })
	if given {
		return
	}

	if err := flag.Set(name, strconv.Itoa(n)); err != nil {
		panic(err)
	}
}
