// The values that the program sends, and what it expects for them.

package main

import (
	"bytes"
	"encoding/json"
	"math"
	"math/rand"
	"reflect"
	"strings"
	"testing/quick"
	"time"
)

type Account struct {
	ID       uint64
	UserName string
	Balance  int64
	Ratio    float64
	Active   bool
	Avatar   []byte
	Tags     []string
	Scores   map[string]int32
	Home     Point
	Digest   [4]byte
}

type Point struct{ X, Y int32 }

type Tree struct {
	Label    string
	Children []Tree
	Next     *Tree
}

type Settings struct {
	Retries uint8
	Note    *string
	Limit   *int64
	Origin  *Point
}

type Option[T any] struct {
	Valid bool
	Value T
}

type Delivery struct {
	Variant string
	Post    struct{ Address string }
	Locker  uint32
}

type Event struct {
	Variant string
	Fed     *struct{ Grams uint32 }
}

type Label struct {
	Variant string
	Uint32  uint32
	String  string
}

func scalars() {
	returns("Flag", true, false)
	returns("Signed", 0, 1, -1, 63, 64, -64, -65, -129, int64(math.MaxInt64), int64(math.MinInt64), int8(-128))
	returns("Unsigned", uint(0), uint(127), uint(128), uint(256), uint64(math.MaxUint64), uint16(65535))
	returns("Double", 0.0, 17.0, -0.1, 1e300, math.SmallestNonzeroFloat64, math.MaxFloat64)
	returns("Single", float32(0.1), float32(math.MaxFloat32), float32(math.SmallestNonzeroFloat32))
	returns("Text", "", "alice", "\x00\"\\\n größe 🦫", strings.Repeat("long ", 100_000))
	returns("Blob", []byte(nil), []byte{0}, bytes.Repeat([]byte{0, 255, 7}, 20_000))
	returns("Huge", "-170141183460469231731687303715884105728")
	// An argument need not have the sign of its parameter. An answer has the sign of the contract.
	answers(mirror, "Unsigned", 7, uint(7))
	answers(mirror, "Signed", uint(7), 7)
	answers(mirror, "Double", 7, 7.0)
	answers(mirror, "Huge", -7, "-7")
	answers(mirror, "Text", pointer("behind a pointer"), "behind a pointer")
	answers(mirror, "Nothing", struct{}{}, struct{}{})
	answers(mirror, "Forget", "one way", struct{}{})
	check(client.Call(mirror, "Nothing", 0, nil) == nil, "an answer cannot be dropped")
	var quotient float64
	err := client.Call(mirror, "Divide", struct{ Dividend, Divisor float64 }{}, &quotient)
	check(err == nil && math.IsNaN(quotient), "0/0 is %v, %v", quotient, err)
}

func collections() {
	returns("Rows", [][]int64(nil), [][]int64{nil, {0}, {1, -2, 3}})
	answers(mirror, "Rows", [2][1]int{{1}, {2}}, [][]int{{1}, {2}})
	returns("Corners", [2]Point{}, [2]Point{{1, 2}, {0, -4}})
	returns("Index", map[int][]string{}, map[int][]string{0: nil, -5: {""}, 1 << 40: {"a", "b"}})
	returns("ByteSet", []byte{1, 2, 200})
	type pair struct {
		F0 string
		F1 int
	}
	returns("Pair", pair{}, pair{"a", -1})
}

func structs() {
	full := Account{math.MaxUint64, "ada", -5, 0.5, true, []byte{1}, []string{"", "b"}, map[string]int32{"": 0, "k": -1}, Point{1, 2}, [4]byte{1, 0, 0, 255}}
	returns("Account", Account{}, full)
	answers(mirror, "Account", &full, full)
	// Go's types may have other spellings, another order, fewer fields, or more.
	type generated struct {
		UserName string
		Id       uint64
	}
	returns("Account", generated{"bob", 7})
	type wider struct {
		Account Account
		Since   time.Time
		Wave    complex128
		Tree    Tree
	}
	type extended struct {
		Extra wider
		X, Y  int32
	}
	answers(mirror, "Corners", []extended{{wider{full, time.Now(), 1i, Tree{Next: &Tree{}}}, 1, 2}, {}}, [2]Point{{1, 2}, {}})
	deep := Tree{Label: "end"}
	for level := 0; level < 40; level++ {
		deep = Tree{Children: []Tree{{}, deep}}
	}
	returns("Tree", Tree{}, Tree{"a", []Tree{{Label: "b"}}, &Tree{Next: &Tree{Label: "c"}}}, deep)
}

func parameters() {
	type greeting struct {
		Times    int
		UserName string
		Title    *string
	}
	answers(mirror, "Greet", greeting{2, "ada", pointer("dr")}, `"ada" 2 Some("dr")`)
	answers(mirror, "Greet", greeting{}, `"" 0 None`)
	answers(mirror, "Text", struct{ Value string }{"by its name"}, "by its name")
	answers(mirror, "Corners", struct{ Value [2]Point }{}, [2]Point{})
	answers(mirror, "Tree", struct{ Value Tree }{Tree{Label: "a"}}, Tree{Label: "a"})
	for _, nothing := range []any{struct{}{}, 0, "", false} {
		answers(mirror, "Nothing", nothing, struct{}{})
	}
}

func options() {
	returns("Settings", Settings{}, Settings{1, pointer("n"), pointer(int64(-1)), &Point{}})
	// The default of the service is for a type without the field. A zero stays a zero.
	answers(mirror, "Settings", struct{ Note string }{"n"}, Settings{Retries: 3, Note: pointer("n")})
	// Gob omits a pointer to a zero, so only the struct can say Some(0).
	answers(mirror, "Settings", Settings{Limit: pointer(int64(0))}, Settings{})
	answers(mirror, "Settings", struct{ Limit Option[int] }{Option[int]{Valid: true}}, Settings{Retries: 3, Limit: pointer(int64(0))})
	returns("Maybe", Option[int]{}, Option[int]{true, 0}, Option[int]{true, 5})
	answers(mirror, "Maybe", 0, Option[int]{true, 0})
	answers(mirror, "Maybe", struct{}{}, Option[int]{})
	returns("Gaps", []Option[string]{{}, {true, ""}, {true, "a"}})
}

func enums() {
	returns("Size", "Small", "Large")
	post := Delivery{Variant: "Post"}
	post.Post.Address = "here"
	returns("Delivery", Delivery{Variant: "Pickup"}, Delivery{Variant: "Locker"}, Delivery{Variant: "Locker", Locker: 9}, post)
	returns("Event", Event{Variant: "born"}, Event{"fed", &struct{ Grams uint32 }{7}})
	returns("Label", Label{"Uint32", 7, ""}, Label{"String", 0, "7"}, Label{Variant: "String"})
}

func anyJSON() {
	returns("Json", json.RawMessage(`{"a":[1,null,"b"]}`), json.RawMessage(`null`))
	answers(mirror, "Json", "text", json.RawMessage(`"text"`))
	answers(mirror, "Json", map[string][]Point{"k": {{X: 1}}}, json.RawMessage(`{"k":[{"X":1,"Y":0}]}`))
}

func protobuf() {
	type payload struct {
		Type string
		Body []byte
	}
	type request struct {
		ResponseType string
		ResponseSize int
		Payload      *payload
	}
	type response struct{ Payload *payload }
	answers("TestService", "UnaryCall", request{ResponseSize: 2}, response{&payload{"COMPRESSABLE", []byte{0, 0}}})
	answers("grpc.testing.TestService", "EmptyCall", struct{}{}, struct{}{})
}

func refusals() {
	fails(mirror, "Fail", "out of stock", "refused: out of stock")
	fails("Nobody", "Text", "", "not sent: the mesh has no service Nobody")
	fails(mirror, "Missing", "", "not sent: tests.Mirror has no method Missing")
	fails("TestService", "FullDuplexCall", 0, "has a stream")
	fails(mirror, "Text", 7, "not sent: value: expected String, found an int")
	fails(mirror, "Text", "\xff", "not UTF-8")
	fails(mirror, "Unsigned", -1, "expected an integer from 0 to")
	fails(mirror, "Double", math.Inf(1), "expected a finite number")
	fails(mirror, "Double", 1i, "a complex number is not supported")
	fails(mirror, "Text", time.Now(), "a value that encodes itself (Time) is not supported")
	fails(mirror, "Json", map[string]any{"a": 1}, "value.a: an interface value is not supported")
	fails(mirror, "Json", []byte("{"), "is not JSON")
	fails(mirror, "Rows", [][]string{{}, {"a"}}, "value[1][0]: expected i64, found a string")
	fails(mirror, "Corners", []Point{{}}, "expected exactly 2 items")
	fails(mirror, "Account", struct{ ID, UserNmae uint }{}, "value.UserNmae: unknown field; the fields are: ID, UserName")
	fails(mirror, "Greet", "ada", "expected a struct with the fields UserName, Times, Title")
	fails(mirror, "Greet", struct{ Times int }{}, "user_name: the field is missing")
	fails(mirror, "Nothing", "something", "the method has no parameter")
	fails(mirror, "Size", "", "expected one of Small, Large")
	fails(mirror, "Delivery", Delivery{}, "value.Variant: expected a name such as Pickup, Post, Locker")
	fails(mirror, "Delivery", struct{ Variant string }{"Locker"}, "needs a field Locker")
	fails(mirror, "Text", strings.Repeat("x", 5<<20), "the call has more than 4194304 bytes")
	list := &Tree{}
	for level := 0; level < 200; level++ {
		list = &Tree{Next: list}
	}
	fails(mirror, "Tree", list, "nested more than 100 levels")
}

func randomValues() {
	random := rand.New(rand.NewSource(1))
	for round := 0; round < 100; round++ {
		value, _ := quick.Value(reflect.TypeOf(Account{}), random)
		sent := value.Interface().(Account)
		// Gob does not tell an empty collection from nil.
		expected := sent
		if len(sent.Avatar) == 0 {
			expected.Avatar = nil
		}
		if len(sent.Tags) == 0 {
			expected.Tags = nil
		}
		if len(sent.Scores) == 0 {
			expected.Scores = nil
		}
		answers(mirror, "Account", sent, expected)
	}
}
